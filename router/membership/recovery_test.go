package membership

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"weft/api"
	"weft/mesh"
	"weft/mesh/secret"
	"weft/peer"
)

// formerMember returns the state directory of a member whose state file is gone.
func formerMember(t testing.TB) (dir string, s secret.Secret, file []byte) {
	t.Helper()
	dir, s = t.TempDir(), secret.New()
	file, err := json.Marshal(recoveryData{
		Mesh:    s.MeshID().String(),
		Targets: []string{"own"},
		Peers:   []string{"192.0.2.1:6783"},
		Init:    "observer",
	})
	if err != nil {
		t.Fatal(err)
	}

	if err := writeToken(dir, s); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, RecoveryFile), file, 0o600); err != nil {
		t.Fatal(err)
	}
	return dir, s, file
}

func TestLostStateRecoversFromRecentPeers(t *testing.T) {
	listed := []string{"host1", "host2"}
	for name, tt := range map[string]struct {
		o    Options
		want string
	}{
		"resume":       {Options{Resume: true}, "own 192.0.2.1:6783"},
		"plain launch": {Options{}, "own 192.0.2.1:6783"},
		"no discovery": {Options{Resume: true, NoDiscovery: true}, "own"},
		"a given peer": {Options{Targets: listed[:1], Named: listed[:1]}, "host1"},
		"WEFT_PEERS":   {Options{Resume: true, Targets: listed, Named: listed}, "host1 host2 own 192.0.2.1:6783"},
	} {
		t.Run(name, func(t *testing.T) {
			dir, _, _ := formerMember(t)
			db := memory{}
			// The second attempt follows a restart before any peer has answered.
			for attempt := range 2 {
				m, err := launch(t, dir, db, false, tt.o)
				if got := strings.Join(m.Targets, " "); err != nil || got != tt.want {
					t.Fatalf("attempt %d has the targets %q, %v; want %q", attempt, got, err, tt.want)
				}
				if m.Founded || m.Named != nil {
					t.Errorf("attempt %d may create a mesh: founded %v, bootstrap peers %v", attempt, m.Founded, m.Named)
				}
				if !m.Lost || m.Init != "observer" || slices.Contains(m.Borrowed, "own") {
					t.Errorf("attempt %d: lost %v, mode %q, borrowed %v", attempt, m.Lost, m.Init, m.Borrowed)
				}
			}
		})
	}
}

func TestUnusableRecoveryFileCreatesNoMesh(t *testing.T) {
	dir, s, file := formerMember(t)
	for name, text := range map[string]string{
		"empty":        "",
		"truncated":    string(file[:len(file)/2]),
		"another mesh": strings.Replace(string(file), s.MeshID().String(), secret.New().MeshID().String(), 1),
		"no address":   strings.Replace(string(file), "192.0.2.1:6783", "192.0.2.1:0", 1),
	} {
		if err := os.WriteFile(filepath.Join(dir, RecoveryFile), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}

		_, err := launch(t, dir, memory{}, false, Options{Resume: true})
		if err == nil || !strings.Contains(err.Error(), "its state file is gone: "+filepath.Join(dir, RecoveryFile)) {
			t.Errorf("%s: launch returns %v, want a refusal that names the file", name, err)
		}
		var refusal *api.Error
		if !errors.As(err, &refusal) || !strings.Contains(refusal.HintText, "weft launch --resume HOST") {
			t.Errorf("%s: the hint of %#v does not keep the saved settings", name, err)
		}
	}
}

func TestManualRecoveryReportsTheLoss(t *testing.T) {
	dir, _, _ := formerMember(t)
	if err := removeRecovery(dir); err != nil {
		t.Fatal(err)
	}

	m, err := launch(t, dir, memory{}, false, Options{Resume: true, Targets: []string{"host1"}})
	if err != nil || !m.Lost || m.Founded {
		t.Errorf("launch with a peer: lost %v, founded %v, %v; want a recovery", m.Lost, m.Founded, err)
	}
}

func TestLostTokenCreatesNoMesh(t *testing.T) {
	_, db, _ := hostIn(t, member)
	dir, s, _ := formerMember(t)
	// The host that has created a mesh has no targets.
	if err := errors.Join(RemoveToken(dir), SaveTargets(db, nil)); err != nil {
		t.Fatal(err)
	}

	for _, opts := range []Options{{}, {Resume: true}, {Password: "correct-horse-battery", WeakPassword: true}} {
		if _, err := launch(t, dir, db, false, opts); !errors.Is(err, errLostToken) {
			t.Errorf("launch with %+v: %v, want %v", opts, err, errLostToken)
		}
	}

	token := secret.Token{Secret: s, Endpoints: []string{"192.0.2.1:6783"}}.Encode()
	if m, err := launch(t, dir, db, false, Options{Resume: true, Token: token}); err != nil || m.Founded {
		t.Errorf("launch with a token: founded %v, %v; want a join", m.Founded, err)
	}

	// The router forgets a launch that has failed, as with a wrong secret. Only a completed join ends the refusal.
	if err := Forget(dir, db); err != nil {
		t.Fatal(err)
	}
	if _, err := launch(t, dir, db, false, Options{}); !errors.Is(err, errLostToken) {
		t.Errorf("launch after a failed join: %v, want %v", err, errLostToken)
	}
	whole := pfx("10.32.0.0/12")
	if err := SaveGenesis(db, mesh.Genesis{Creator: peer.ID{1}, Nonce: 1, Range: whole, Subnet: whole}); err != nil {
		t.Fatal(err)
	}
	if m, err := launch(t, dir, db, false, Options{}); err != nil || !m.Founded {
		t.Errorf("launch of a host that has joined, and is now alone: founded %v, %v; want a new mesh", m.Founded, err)
	}
}

func TestLoneHostWithoutTokenCreatesMesh(t *testing.T) {
	dir, db, _ := hostIn(t, member)
	if err := RemoveToken(dir); err != nil {
		t.Fatal(err)
	}

	if m, err := launch(t, dir, db, false, Options{}); err != nil || !m.Founded {
		t.Errorf("launch: founded %v, %v; want a new mesh", m.Founded, err)
	}
}

// A host that has lost its state file starts again by removing the token file. The old peers must not return with the
// old password.
func TestNewMeshForgetsRecentPeers(t *testing.T) {
	dir, _, _ := formerMember(t)
	if err := RemoveToken(dir); err != nil {
		t.Fatal(err)
	}

	if m, err := launch(t, dir, memory{}, false, Options{}); err != nil || !m.Founded {
		t.Fatalf("launch: founded %v, %v; want a new mesh", m.Founded, err)
	}
	if _, err := os.Stat(filepath.Join(dir, RecoveryFile)); err == nil {
		t.Error("the file of the old mesh remains")
	}
}

func FuzzReadRecovery(f *testing.F) {
	dir, s, file := formerMember(f)
	f.Add(file)
	f.Add([]byte(`{"mesh":"` + s.MeshID().String() + `","peers":["host1","[2001:db8::1]:0","-x:1"]}`))

	f.Fuzz(func(t *testing.T, in []byte) {
		if err := os.WriteFile(filepath.Join(dir, RecoveryFile), in, 0o600); err != nil {
			t.Fatal(err)
		}
		rec, err := readRecovery(dir, s.MeshID())
		if (err == nil) != (len(rec.Peers) > 0) {
			t.Errorf("got the peers %q and the error %v, want exactly one of them", rec.Peers, err)
		}
		if len(rec.Peers) > 0 && rec.Mesh != s.MeshID().String() {
			t.Errorf("took the peers %q from a file of mesh %q", rec.Peers, rec.Mesh)
		}
		for _, peer := range rec.Peers {
			if at, err := netip.ParseAddrPort(peer); err != nil || at.Port() == 0 {
				t.Errorf("took the peer %q, which is no address and port", peer)
			}
		}
	})
}

// The recovery drops the addresses that it has borrowed. A target that was given without its port is not one of them.
func TestRecoveryKeepsOwnTarget(t *testing.T) {
	var m Membership
	m.recoverFrom(recoveryData{Targets: []string{"203.0.113.1"}, Peers: []string{"203.0.113.1:6783", "203.0.113.2:6783"}}, Options{})
	if got := strings.Join(m.Borrowed, " "); got != "203.0.113.2:6783" {
		t.Errorf("borrowed %q, want only the second peer", got)
	}
}

func TestRecoveryAddressesOfHostBehindNAT(t *testing.T) {
	at := netip.MustParseAddrPort
	lan, vpn, public := at("192.168.1.2:6783"), at("100.64.0.2:6783"), at("203.0.113.2:6783")
	for name, c := range map[string]struct {
		heard    netip.AddrPort
		withheld []netip.AddrPort
		recovery []netip.AddrPort
	}{
		"never heard":   {recovery: []netip.AddrPort{lan}},
		"advertised":    {heard: vpn, recovery: []netip.AddrPort{vpn}},
		"behind NAT":    {heard: public, recovery: []netip.AddrPort{lan, public}},
		"down for long": {heard: public, withheld: []netip.AddrPort{lan}, recovery: []netip.AddrPort{lan, public}},
	} {
		h := mesh.Host{Record: mesh.Record{Endpoints: []netip.AddrPort{lan, vpn}}, LastAddr: c.heard, Withheld: c.withheld}
		if got := recentPeers([]mesh.Host{h}); fmt.Sprint(got) != fmt.Sprint(c.recovery) {
			t.Errorf("%s: the recovery file has %v, want %v", name, got, c.recovery)
		}
	}
}
