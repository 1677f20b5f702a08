package plan

import (
	"maps"
	"net/netip"
	"slices"
	"testing"

	"weft/internal/dualstack"
	"weft/mesh"
	"weft/mesh/secret"
	"weft/mesh/wire"
	"weft/peer"
	"weft/router/attach"
	"weft/router/ipv6"
	"weft/router/payload"
)

func TestPlanIPv6(t *testing.T) {
	meshRange := dualstack.ForMesh(secret.MeshID{9}.Control())
	own := pfx("172.30.5.2/24")
	// Host 2 owns half of the range, host 3 is behind a path with a low MTU, and host 4 runs an older release.
	planWith := func(v6 ipv6.Inputs) Plan {
		return planOf(4, func(in *Inputs) {
			in.IPv6 = v6
			for i := range in.Hosts[:3] {
				in.Hosts[i].Record.Ext = []wire.TLV{{Type: 16, Value: []byte{byte(mesh.FeatureIPv6)}}}
			}
			in.PathMTU = func(k peer.Key, _ int) int { return map[byte]int{2: 1280, 3: 1264, 4: 1420}[k[0]] }
			in.Local = []attach.Workload{{Key: "a", Running: true, Addrs: []netip.Prefix{own}}}
			in.Local[0].IPv6 = v6.Range.Subnets(in.Local[0].Addrs)
			in.Claims = []payload.Claim{
				{Addr: pfx("172.30.5.3/24"), Host: peer.ID{3}},
				{Addr: pfx("172.30.5.4/24"), Host: peer.ID{4}},
				{Addr: own, Host: peer.ID{3}},                                   // a local container's address
				{Addr: meshRange.Subnet(pfx("10.40.0.1/12")), Host: peer.ID{3}}, // one of host 2
			}
		})
	}
	twins := func(p Plan) (out [3][]netip.Prefix) {
		for i, x := range p.Peers {
			out[i] = slices.DeleteFunc(slices.Clone(x.Config.AllowedIPs), func(a netip.Prefix) bool {
				return !meshRange.Prefix().Overlaps(a)
			})
		}
		return out
	}
	same := func(a, b [3][]netip.Prefix) bool { return slices.EqualFunc(a[:], b[:], slices.Equal) }

	p := planWith(ipv6.Inputs{Range: meshRange})
	want := [3][]netip.Prefix{{meshRange.Subnet(pfx("10.40.0.0/13"))}, {meshRange.Subnet(pfx("172.30.5.3/32"))}}
	if !same(twins(p), want) {
		t.Errorf("the allowed IPs have the twins %v, want %v", twins(p), want)
	}
	if !maps.Equal(p.IPv6Hosts, map[peer.ID]bool{{1}: true, {2}: true}) {
		t.Errorf("reachable over IPv6: %v", p.IPv6Hosts)
	}
	if p.Host.IPv6 != meshRange || len(p.Host.Containers[0].IPv6) != 1 || !p.Peers[1].IPv6 {
		t.Errorf("the host's configuration: %+v", p.Host)
	}

	for _, off := range []ipv6.Inputs{{}, {Range: meshRange, Unable: true}} {
		if p := planWith(off); !same(twins(p), [3][]netip.Prefix{}) || len(p.IPv6Hosts) > 0 || p.Host.IPv6 != off.Range {
			t.Errorf("%+v: allowed IPs %v, hosts %v, range %v", off, twins(p), p.IPv6Hosts, p.Host.IPv6)
		}
	}
}
