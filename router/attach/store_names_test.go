package attach

import (
	"net/netip"
	"testing"

	"weft/ipam"
)

// Docker may create a network and start a container before the names are announced again.
func TestLostAddressStaysLostWhenNetworksChange(t *testing.T) {
	h := joined(t)
	key := dockerID("c1")
	addr := pfx("10.32.0.5/12")
	h.stored(&attachment{Key: key, Addrs: []netip.Prefix{addr}, Networks: []endpoint{{Network: "weft", Addr: addr.Addr()}}})
	wantKept := func(when string, want int) {
		t.Helper()
		h.store.with(func(tx *storeTx) {
			if kept := tx.keptAddrs(wholeRange, netip.Addr{}); len(kept) != want {
				t.Errorf("%s, the container can get back %v, want %d addresses", when, kept, want)
			}
		})
	}
	wantKept("at first", 1)

	taken := ipam.UnusableAddrs{Lost: []ipam.Allocation{{Container: key, Addr: addr}}}
	h.RecordsToPublish(wholeRange, wholeRange, taken, false, 0)
	wantKept("after the takeover", 0)

	err := h.DockerDriver().editNetworks(func(all map[string]networkRecord) error {
		all["shop"] = networkRecord{Name: "shop", Subnet: pfx("10.33.0.0/24")}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	wantKept("after a network was created", 0)
	if _, _, changed := h.RecordsToPublish(wholeRange, wholeRange, taken, false, 0); !changed {
		t.Error("the new network's subnet is not announced")
	}
}
