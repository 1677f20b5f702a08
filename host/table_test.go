package host

import (
	"math/rand/v2"
	"net/netip"
	"testing"

	"github.com/google/nftables"
)

// A host's part of the range can change arbitrarily: adjacent blocks are added and removed, and so
// are pieces of existing ones.
func TestOwnedRangesChange(t *testing.T) {
	h := newTestHost(t)
	random := rand.New(rand.NewPCG(1, 2))
	for range 100 {
		h.c.Part = nil
		for i := range byte(16) {
			if random.IntN(2) == 0 {
				h.c.Part = append(h.c.Part, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 32, 0, 4 * i}), 30))
			}
		}
		had := h.sh("nft list set inet weft part 2>/dev/null || true")
		if err := h.trySet(); err != nil {
			t.Fatalf("%v is not taken after %s: %v", h.c.Part, had, err)
		}
		want := table{family: nftables.TableFamilyINet, sets: []set{prefixSet(setPart, h.c.Part)}}
		h.in(func() {
			have, err := want.read(newNft())
			if err != nil {
				t.Fatal(err)
			}
			have.sets = map[string]kernelSet{setPart: have.sets[setPart]}
			have.chains = nil
			if changed, err := want.write(newNft(), have); changed || err != nil {
				t.Fatalf("%v was set and is changed: %v", h.c.Part, err)
			}
		})
	}
}

// When a container's address moves to another subnet, its element keeps its key but gets other data.
func TestSubnetOfAddressChanges(t *testing.T) {
	h := newTestHost(t)
	for _, a := range []string{"10.32.0.1/12", "10.32.0.1/24", "10.32.0.1/32", "10.32.0.1/12"} {
		c := Config{Local: []Local{{Veth: "vwe0000000001", Addrs: prefixes(a)}}}
		for _, want := range []bool{true, false} {
			h.in(func() {
				conn := newNft()
				have, err := c.bridgeTable().read(conn)
				if err != nil {
					t.Fatal(err)
				}
				if changed, err := c.bridgeTable().write(conn, have); changed != want || err != nil {
					t.Errorf("%s: changed %t, want %t: %v", a, changed, want, err)
				}
			})
		}
	}
}
