package attach

import (
	"net/netip"
	"slices"
	"testing"

	"weft/ipam"
)

// The plan connects what Workloads returns, so an address that belongs to another host or network must not be in it.
func TestLostAddressIsLeftOut(t *testing.T) {
	h := joined(t)
	kept, lost := pfx("10.32.0.1/12"), pfx("10.32.4.9/22")
	h.stored(&attachment{Key: engineID, Addrs: []netip.Prefix{kept, lost}})
	got := h.Workloads([]ipam.Allocation{{Container: engineID, Addr: lost}})
	if len(got) != 1 || !slices.Equal(got[0].Addrs, []netip.Prefix{kept}) {
		t.Errorf("Workloads = %+v, want one container with only %v", got, kept)
	}
}
