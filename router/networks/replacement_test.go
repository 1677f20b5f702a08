package networks

import (
	"net/netip"
	"testing"

	"weft/router/payload"
)

// A removed host may learn that it has lost an address before it learns that another network has the subnet. The
// replacement that it requests then arrives after that news.
func TestReplacementKeepsItsNetwork(t *testing.T) {
	held := func(holder, addr string) Address {
		return Address{Container: holder, Addr: pfx(addr), Holder: holder}
	}
	c := newSubnetOrigins(nil, Space{Range: whole, Default: whole})
	next := func(last selection, network string, addresses ...Address) selection {
		others := c.indexBySubnet([]payload.Network{{Name: network, Subnet: contested, Assigned: true}})
		return newSelection(selectionInput{subnetOrigins: c, others: others, addresses: addresses, lastSelection: last})
	}
	lost := held("weft:expose", "10.32.4.10/22")
	replacement := held("weft:expose", "10.32.4.11/22")
	newcomer := held("client:laptop", "10.32.4.12/22")

	v := next(selection{}, "blog", lost)
	v = next(v, "shop", lost)
	v = next(v, "shop", replacement, lost, newcomer)
	v = next(v, "shop", replacement, newcomer)
	for addr, want := range map[netip.Prefix]string{replacement.Addr: "blog", newcomer.Addr: "shop"} {
		if got := v.networkByAddr[addr].Name; got != want {
			t.Errorf("%v was given for %q, want %q", addr, got, want)
		}
	}
	if len(v.misplaced) != 1 || !v.isMisplaced(replacement.Addr) {
		t.Errorf("the misplaced addresses are %+v, want only %v", v.misplaced, replacement.Addr)
	}
}
