package attach

import (
	"net/netip"
	"testing"

	"weft/ipam"
)

func TestOversizedSubnets(t *testing.T) {
	h := joined(t)
	h.stored(&attachment{Key: reservationPrefix + "old", Addrs: []netip.Prefix{pfx("20.0.0.1/7"), pfx("192.168.1.1/2")}})

	for addr, accepted := range map[string]bool{
		"10.32.1.5/2":   false,
		"10.32.1.5/7":   false,
		"100.64.0.5/3":  false,
		"192.168.1.5/2": false, // even though it is stored
		"10.32.1.5/8":   true,
		"20.0.0.2/7":    true, // not new
	} {
		p := pfx(addr)
		_, pool := h.DockerDriver().Pool(t.Context(), p.Masked())
		_, claim := h.reserve(t.Context(), "new", ipam.AddrArg{Kind: ipam.ArgIP, Prefix: p})
		if (pool == nil) != accepted || (claim == nil) != accepted {
			t.Errorf("%v: a network gets %v, and a reservation %v; want accepted: %t", p, pool, claim, accepted)
		}
	}

	if err := h.store.checkSubnet(pfx("10.0.0.0/7"), pfx("8.0.0.0/6")); err != nil {
		t.Errorf("a large subnet inside the range: %v", err)
	}

	_, claims, _ := h.RecordsToPublish(wholeRange, wholeRange, ipam.UnusableAddrs{}, true, 0)
	if claims[pfx("192.168.1.1/2")] || !claims[pfx("20.0.0.1/7")] {
		t.Errorf("claims %v, want only the usable addresses", claims)
	}
}
