package attach

import (
	"bytes"
	"encoding/json"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
)

// At boot, Docker asks for a network's subnet by its token, and does not serve its API yet.
func TestNetworksSurviveALostStateFile(t *testing.T) {
	shop := networkRecord{Name: "shop", Token: netip.MustParseAddr("169.254.64.7"), Subnet: pfx("10.33.4.0/22"), MTU: 1300}
	for name, c := range map[string]struct {
		lost, corrupt, want bool
	}{
		"lost":         {lost: true, want: true},
		"corrupt copy": {lost: true, corrupt: true},
		"another mesh": {},
	} {
		h := joined(t)
		if err := h.Networks().change(func(all map[string]networkRecord) error { all["id"] = shop; return nil }); err != nil {
			t.Fatal(err)
		}
		if err := h.Networks().Trim(); err != nil {
			t.Fatal(err)
		}
		h.stateLost = c.lost
		h.reload(func() {
			h.loseState()
			if c.corrupt {
				if err := os.Truncate(filepath.Join(h.stateDir, NetworksFile), 9); err != nil {
					t.Fatal(err)
				}
			}
		})
		if !h.rejoiner.fresh {
			t.Errorf("%s: the router does not look for disconnected containers", name)
		}
		h.stateLost = false
		h.reload(func() {}) // a restart in the middle of the recovery
		h.Restore()
		subnet, err := h.Networks().AutoSubnet(t.Context(), shop.Token)
		if got := subnet == shop.Subnet && h.store.network("id").MTU == shop.MTU; got != c.want {
			t.Errorf("%s: the network has the subnet %v (%v); want it to be recovered: %v", name, subnet, err, c.want)
		}
		if err := h.Networks().Trim(); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(filepath.Join(h.stateDir, NetworksFile)); (err == nil) != c.want {
			t.Errorf("%s: Stat of the copy = %v; want it only while there are networks", name, err)
		}
	}
}

func FuzzParseNetworks(f *testing.F) {
	f.Add([]byte(`{"id":{"Subnet":"10.33.4.0/22","Name":"shop","Token":"169.254.64.7","Reserved":["10.33.4.9"]}}`))
	f.Add([]byte(`{"id":{"Subnet":"fd00::/64"},"":{"Subnet":"10.33.4.1/22"}}`))
	f.Add([]byte(`null`))
	f.Fuzz(func(t *testing.T, in []byte) {
		all, err := parseNetworks(bytes.NewReader(in))
		if err != nil {
			return
		}
		for id, w := range all {
			if _, err := json.Marshal(w); err != nil || id == "" || w.Subnet.Addr().Is6() || w.Subnet != w.Subnet.Masked() {
				t.Errorf("accepted the network %q: %+v, %v", id, w, err)
			}
		}
	})
}
