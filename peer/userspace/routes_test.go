package userspace

import (
	"math/rand/v2"
	"net/netip"
	"testing"
)

// The table gives the same results as a linear search through all prefixes.
func TestRoutes(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 2))
	random := func() netip.Addr {
		if r.IntN(3) == 0 {
			return netip.AddrFrom16([16]byte{0xfd, byte(r.IntN(2)), 14: byte(r.IntN(2)), 15: byte(r.IntN(8))})
		}
		return netip.AddrFrom4([4]byte{10, byte(r.IntN(2)), byte(r.IntN(2)), byte(r.IntN(8))})
	}

	for range 2000 {
		of := map[netip.Prefix]*peer{}
		for range r.IntN(12) {
			a := random()
			of[netip.PrefixFrom(a, r.IntN(a.BitLen()+1)).Masked()] = &peer{}
		}
		table := newRoutes(of)

		for range 50 {
			a := random()
			var want *peer
			best := -1
			for p, x := range of {
				if p.Contains(a) && p.Bits() > best {
					want, best = x, p.Bits()
				}
			}
			if got := table.findPeer(numberOf(a)); got != want {
				t.Fatalf("%v of %v: %p, want %p", a, of, got, want)
			}
		}
	}
}
