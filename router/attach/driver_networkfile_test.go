package attach

import (
	"bytes"
	"encoding/json"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
)

// At boot, Docker asks for a network's subnet by its token, and does not serve its API yet.
func TestNetworksSurviveALostStateFile(t *testing.T) {
	shop := networkRecord{Name: "shop", Token: netip.MustParseAddr("169.254.64.7"), Subnet: pfx("10.33.4.0/22"), MTU: 1300}
	for name, tc := range map[string]struct {
		lost, corrupt, want bool
	}{
		"lost":         {lost: true, want: true},
		"corrupt copy": {lost: true, corrupt: true},
		"another mesh": {},
	} {
		h := joined(t)
		if err := h.DockerDriver().editNetworks(func(all map[string]networkRecord) error { all["id"] = shop; return nil }); err != nil {
			t.Fatal(err)
		}
		if err := h.DockerDriver().Trim(); err != nil {
			t.Fatal(err)
		}

		h.stateLost = tc.lost
		h.reload(func() {
			h.loseState()
			if tc.corrupt {
				if err := os.Truncate(filepath.Join(h.stateDir, NetworksFile), 9); err != nil {
					t.Fatal(err)
				}
			}
		})
		if !h.rejoiner.stateIsNew {
			t.Errorf("%s: the router does not look for disconnected containers", name)
		}

		h.stateLost = false
		// The router restarts in the middle of the recovery.
		h.reload(func() {})
		h.Restore()
		subnet, err := h.DockerDriver().AutoSubnet(t.Context(), shop.Token)
		if got := subnet == shop.Subnet && h.store.network("id").MTU == shop.MTU; got != tc.want {
			t.Errorf("%s: the network has the subnet %v (%v); want it to be recovered: %v", name, subnet, err, tc.want)
		}

		if err := h.DockerDriver().Trim(); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(filepath.Join(h.stateDir, NetworksFile)); (err == nil) != tc.want {
			t.Errorf("%s: Stat of the copy = %v; want it only while there are networks", name, err)
		}
	}
}

// Docker starts its containers in any order, so one without --ip may ask first.
func TestStaticAddressesSurviveALostStateFile(t *testing.T) {
	h := joined(t)
	key := dockerID("c1")
	static := netip.MustParseAddr("10.32.0.1")
	err := h.DockerDriver().editNetworks(func(all map[string]networkRecord) error {
		all["id"] = networkRecord{Name: "weft", Subnet: wholeRange}
		return nil
	})
	h.stored(withAddr(1, attachment{
		Key:      key,
		Access:   onlyAPI,
		Claimed:  []netip.Addr{static},
		Networks: []endpoint{{Network: "id", ID: "e", Addr: static}},
	}))
	if err = errors.Join(err, h.DockerDriver().Trim()); err != nil {
		t.Fatal(err)
	}

	h.stateLost = true
	h.reload(h.loseState)
	h.Restore()
	h.look()
	if p, err := h.DockerDriver().RequestAddress(t.Context(), wholeRange, netip.Prefix{}, netip.Addr{}, ""); err != nil || p.Addr() == static {
		t.Errorf("a container without --ip gets %v, %v", p, err)
	}
	if p, err := h.DockerDriver().RequestAddress(t.Context(), wholeRange, netip.Prefix{}, static, "db"); err != nil || p.Addr() != static {
		t.Errorf("the container with --ip gets %v, %v", p, err)
	}
	h.wantRules("after the loss", map[string]Access{key: onlyAPI})
}

func FuzzParseNetworks(f *testing.F) {
	f.Add([]byte(`{"Networks":{"id":{"Subnet":"10.33.4.0/22","Name":"shop","Token":"169.254.64.7"}},
		"Static":{"10.33.4.9":{"Container":"c1","Network":"id","Bits":22}}}`))
	f.Add([]byte(`{"Networks":{"id":{"Subnet":"fd00::/64"},"":{"Subnet":"10.33.4.1/22"}}}`))
	f.Add([]byte(`{"Static":{"10.33.4.9":{"Container":"c1","Bits":33}}}`))
	f.Add([]byte(`null`))

	f.Fuzz(func(t *testing.T, in []byte) {
		s, err := parseNetworks(bytes.NewReader(in))
		if err != nil {
			return
		}
		for id, w := range s.Networks {
			if _, err := json.Marshal(w); err != nil {
				t.Errorf("accepted the network %q, which cannot be written: %v", id, err)
			}
			if id == "" {
				t.Errorf("accepted a network without an ID: %+v", w)
			}
			if w.Subnet.Addr().Is6() {
				t.Errorf("accepted the network %q with the IPv6 subnet %v", id, w.Subnet)
			}
			if w.Subnet != w.Subnet.Masked() {
				t.Errorf("accepted the network %q with host bits in its subnet %v", id, w.Subnet)
			}
		}
		for addr, e := range s.Static {
			if !netip.PrefixFrom(addr, e.Bits).IsValid() || e.Container == "" {
				t.Errorf("accepted the static address %v: %+v", addr, e)
			}
		}
	})
}
