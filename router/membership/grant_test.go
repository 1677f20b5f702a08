package membership

import (
	"encoding/json"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"weft/ipam"
	"weft/peer"
)

func FuzzLastGrant(f *testing.F) {
	dir, meshSecret, older := formerMember(f)
	self := peer.ID{1}
	log := slog.New(slog.DiscardHandler)
	read := func(t testing.TB, m Membership, file []byte) ipam.Grant {
		if err := os.WriteFile(filepath.Join(dir, RecoveryFile), file, 0o600); err != nil {
			t.Fatal(err)
		}
		return m.LastGrant(dir, self, log)
	}

	g := ipam.Grant{Prefix: netip.MustParsePrefix("10.32.5.0/28"), From: ipam.HostID(self), To: ipam.HostID{2}, Version: 7}
	file, err := json.Marshal(recoveryData{Mesh: meshSecret.MeshID().String(), Peers: []string{"192.0.2.1:6783"}, LastGrant: recordGrant(g)})
	if got := read(f, Membership{Secret: meshSecret}, file); err != nil || got != g {
		f.Fatalf("read %v, %v; want %v", got, err, g)
	}
	if got := read(f, Membership{Secret: meshSecret, Newcomer: true}, file); got != (ipam.Grant{}) {
		f.Fatalf("a new member has the grant %v of an earlier one", got)
	}

	f.Add(file)
	f.Add(older)
	f.Fuzz(func(t *testing.T, in []byte) {
		if got := read(t, Membership{Secret: meshSecret}, in); got.To.IsZero() && got != (ipam.Grant{}) {
			t.Errorf("read %v, which has no recipient", got)
		}
	})
}
