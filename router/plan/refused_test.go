package plan

import (
	"net/netip"
	"testing"

	"weft/internal/prefixes"
	"weft/peer"
)

// Host 2 owns 10.40.0.0/13.
func TestPlanOmitsRefusedSubnets(t *testing.T) {
	p := planOf(2, func(in *Inputs) {
		in.Refused = func(peer.ID) []netip.Prefix { return []netip.Prefix{pfx("10.40.4.0/22")} }
	})
	allowed := p.Peers[0].Config.AllowedIPs
	for addr, want := range map[string]bool{"10.40.3.255": true, "10.40.4.0": false, "10.40.7.255": false, "10.40.8.0": true} {
		if prefixes.AnyContains(allowed, netip.MustParseAddr(addr)) != want {
			t.Errorf("%s is allowed: %t; the allowed IPs are %v", addr, !want, allowed)
		}
	}
}
