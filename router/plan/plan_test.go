package plan

import (
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	"weft/host"
	"weft/internal/prefixes"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/secret"
	"weft/peer"
	"weft/router/access"
	"weft/router/addrspace"
	"weft/router/attach"
	"weft/router/payload"
)

// planOf computes the plan of host 1 in a mesh of n hosts that share the range.
func planOf(n int, change func(*Inputs)) Plan {
	whole := pfx("10.32.0.0/12")
	ids := make([]peer.ID, n+1)
	for i := range ids {
		ids[i] = peer.ID{byte(i)}
	}
	grants := []ipam.Grant{ipam.Seed(whole, ipam.HostID(ids[1]))}
	if n > 1 {
		grants = append(grants, ipam.Grant{Prefix: pfx("10.40.0.0/13"), From: ipam.HostID(ids[1]), To: ipam.HostID(ids[2]), Version: 2})
	}
	ring, _ := ipam.NewRing(whole, nil, grants)

	in := Inputs{
		Self:               ids[1],
		Key:                peer.Key{1},
		MeshID:             secret.MeshID{9},
		Ring:               ring,
		Range:              whole,
		Ports:              Ports{Underlay: 6783},
		MTUs:               MTUs{Device: 1420},
		PSK:                func(k peer.Key) peer.Key { return peer.Key{k[0], 77} },
		PathMTU:            func(_ peer.Key, largest int) int { return largest },
		Observe:            func(peer.ID) []netip.AddrPort { return nil },
		HasKey:             func(peer.Key, peer.ID) bool { return false },
		ReachesOutsideMesh: func(a netip.Addr) bool { return pfx("10.40.0.0/24").Contains(a) }, // a network of the host
	}
	for i := 1; i <= n; i++ {
		in.Hosts = append(in.Hosts, mesh.Host{
			ID:       ids[i],
			Self:     i == 1,
			Liveness: mesh.Alive,
			Record:   mesh.Record{WireGuard: peer.Key{byte(i)}, Endpoints: []netip.AddrPort{netip.MustParseAddrPort(fmt.Sprintf("192.0.2.%d:6783", i))}},
		})
	}

	if change != nil {
		change(&in)
	}
	return Make(in, ForMesh(in))
}

func TestPlanPeers(t *testing.T) {
	control := func(i byte) netip.Prefix {
		return prefixes.Host(peer.ControlAddr(secret.MeshID{9}.Control(), peer.ID{i}))
	}
	plan := planOf(3, func(in *Inputs) {
		in.Claims = []payload.Claim{{Addr: pfx("172.30.5.2/24"), Host: peer.ID{3}}, {Addr: pfx("172.30.5.2/24"), Host: peer.ID{2}},
			{Addr: pfx("10.32.0.7/12"), Host: peer.ID{3}}, // inside the range: the ring alone decides
			{Addr: control(2), Host: peer.ID{3}}}
	})

	if len(plan.Peers) != 2 {
		t.Fatalf("%d peers, want the other two", len(plan.Peers))
	}
	for i, want := range [][]netip.Prefix{{pfx("10.40.0.0/13"), pfx("172.30.5.2/32"), control(2)}, {control(3)}} {
		c := plan.Peers[i].Config
		if !slices.Equal(c.AllowedIPs, want) {
			t.Errorf("peer %d: allowed IPs %v, want %v", i+2, c.AllowedIPs, want)
		}
		if c.PresharedKey != (peer.Key{byte(i + 2), 77}) || c.Keepalive != keepalive || c.PublicKey != (peer.Key{byte(i + 2)}) {
			t.Errorf("peer %d = %+v, want its public key, preshared key and the keepalive", i+2, c)
		}
	}
	if own := pfx("10.32.0.0/13"); !slices.Equal(plan.Host.OwnedPrefixes, []netip.Prefix{own}) {
		t.Errorf("own part %v, want %v", plan.Host.OwnedPrefixes, own)
	}
	if len(plan.ClaimConflicts) != 1 || !strings.Contains(plan.ClaimConflicts[0], "172.30.5.2") {
		t.Errorf("claim conflicts = %q, want one for 172.30.5.2", plan.ClaimConflicts)
	}
}

// Destinations behind a path with a lower MTU get routes with that MTU, if the host has a route to them.
func TestPlanRoutesForLowerPathMTU(t *testing.T) {
	p := planOf(3, func(in *Inputs) {
		in.MTUs = MTUs{Device: 8920, To: map[peer.ID]int{{2}: 1420, {3}: 8920}}
		in.PathMTU = func(k peer.Key, largest int) int { return largest - map[peer.Key]int{{2}: 92}[k] }
		in.Claims = []payload.Claim{{Addr: pfx("172.30.5.2/24"), Host: peer.ID{2}}, {Addr: pfx("172.31.0.2/24"), Host: peer.ID{2}}, {Addr: pfx("172.30.5.3/24"), Host: peer.ID{3}}}
		in.Local = []attach.Workload{{Key: "x", Running: true, Addrs: []netip.Prefix{pfx("172.30.5.1/24")}}}
	})

	want := []host.PathMTU{{Prefix: pfx("10.40.0.0/13"), MTU: 1328}, {Prefix: pfx("172.30.5.2/32"), MTU: 1328}}
	if !slices.Equal(p.Host.PathMTUs, want) {
		t.Errorf("Narrow = %v, want %v", p.Host.PathMTUs, want)
	}
	if p.Peers[0].MTU != 1328 {
		t.Errorf("the first peer's MTU = %v, want 1328", p.Peers[0].MTU)
	}
	if p.Peers[1].MTU != 8920 {
		t.Errorf("the second peer's MTU = %v, want 8920", p.Peers[1].MTU)
	}
	if p.Host.MTU != 8920 {
		t.Errorf("the host's MTU = %v, want 8920", p.Host.MTU)
	}
}

// A member can advertise any endpoint and claim any address. Neither may divert this host's own traffic.
func TestPlanRejectsHijackingEndpointsAndClaims(t *testing.T) {
	p := planOf(2, func(in *Inputs) {
		in.Hosts[1].Record.Endpoints = []netip.AddrPort{
			netip.AddrPortFrom(peer.ControlAddr(in.MeshID.Control(), peer.ID{1}), 6783), // inside the tunnel itself
			netip.MustParseAddrPort("10.33.0.1:6783"),                                   // likewise
			netip.MustParseAddrPort("192.0.2.2:6783"), netip.MustParseAddrPort("192.0.2.2:6783"),
			netip.MustParseAddrPort("10.40.0.2:6783")}
		in.Claims = []payload.Claim{{Addr: pfx("8.8.8.8/1"), Host: peer.ID{2}}}
	})

	if got := p.Peers[0].Candidates; !slices.Equal(got, []netip.AddrPort{netip.MustParseAddrPort("192.0.2.2:6783"), netip.MustParseAddrPort("10.40.0.2:6783")}) {
		t.Errorf("endpoints to try %v", got)
	}
	if !slices.Equal(p.Host.MeshPrefixes, []netip.Prefix{pfx("10.32.0.0/12")}) {
		t.Errorf("covered %v: a claim elsewhere drew a route", p.Host.MeshPrefixes)
	}
}

func TestPlanLocal(t *testing.T) {
	plan := planOf(2, func(in *Inputs) {
		in.RecentlyReleased = []netip.Addr{pfx("10.32.0.9/32").Addr(), pfx("10.40.0.9/32").Addr()}
		in.Local = []attach.Workload{
			{Key: "b", Running: true, Addrs: []netip.Prefix{pfx("10.32.0.2/12"), pfx("172.30.5.1/24")}},
			{Key: "a", Running: false, Addrs: []netip.Prefix{pfx("172.31.0.1/24"), pfx("10.32.0.1/12")}},
		}
	})

	if len(plan.Host.Containers) != 1 || !slices.Equal(plan.Host.Containers[0].Addrs, []netip.Prefix{pfx("10.32.0.2/12"), pfx("172.30.5.1/24")}) {
		t.Errorf("local %v, want what runs", plan.Host.Containers)
	}
	if got := fmt.Sprint(plan.Host.InactiveAddrs); got != "[10.32.0.1 10.32.0.9 172.31.0.1]" {
		t.Errorf("kept %v, want what does not run, and what was released of this host's part", got)
	}
	// A subnet outside the range stays covered while its container is down, so that its traffic
	// does not leave unencrypted.
	want := []netip.Prefix{pfx("10.32.0.0/12"), pfx("172.30.5.0/24"), pfx("172.31.0.0/24")}
	if !slices.Equal(plan.Host.MeshPrefixes, want) || !slices.Equal(plan.Reverse, append(want, pfx("192.175.48.200/32"))) {
		t.Errorf("covered %v, reverse %v, want %v", plan.Host.MeshPrefixes, plan.Reverse, want)
	}
}

// Equal states give equal plans, whatever the order of the inputs; a departed
// host has no tunnel.
func TestPlanIsDeterministic(t *testing.T) {
	fill := func(in *Inputs) {
		in.Claims = []payload.Claim{{Addr: pfx("172.30.5.2/24"), Host: peer.ID{2}}, {Addr: pfx("172.30.5.3/24"), Host: peer.ID{2}}}
		in.Local = []attach.Workload{{Key: "x", Running: true, Addrs: []netip.Prefix{pfx("10.32.0.1/12")}}, {Key: "y", Running: true, Addrs: []netip.Prefix{pfx("10.32.0.2/12")}}}
	}

	a := planOf(5, fill)
	b := planOf(5, func(in *Inputs) {
		fill(in)
		slices.Reverse(in.Hosts)
		slices.Reverse(in.Claims)
		slices.Reverse(in.Local)
	})
	// The access plan holds functions, which cannot be compared. Host.Access is its result.
	a.Access, b.Access = access.Plan{}, access.Plan{}
	if !reflect.DeepEqual(a, b) {
		t.Errorf("the order of the inputs shows:\n%+v\n%+v", a, b)
	}

	if c := planOf(5, func(in *Inputs) { in.Gone = map[peer.ID]bool{{2}: true} }); len(c.Peers) != 3 {
		t.Errorf("%d peers, want 3 without the departed one", len(c.Peers))
	}
}

// A removed ephemeral host has no tunnel. While it rejoins, only space granted since is accepted from it.
func TestPlanRefusesRemovedHosts(t *testing.T) {
	id := peer.ID{2}
	regranted := pfx("10.47.255.0/24")
	planWith := func(may addrspace.RemovedHost) Plan {
		return planOf(2, func(in *Inputs) {
			in.Removed = map[peer.ID]addrspace.RemovedHost{id: may}
			in.Claims = []payload.Claim{{Addr: pfx("192.0.2.1/24"), Host: id}}
		})
	}

	if p := planWith(addrspace.RemovedHost{}); len(p.Peers) != 0 {
		t.Errorf("peers = %v, want none for a removed host", p.Peers)
	}

	p := planWith(addrspace.RemovedHost{Rejoining: true, Regranted: []netip.Prefix{regranted}})
	if allowed := p.Peers[0].Config.AllowedIPs; len(allowed) != 2 || allowed[0] != regranted || !allowed[1].Addr().Is6() {
		t.Errorf("allowed IPs = %v, want the regranted range and the control address", allowed)
	}
}

func TestEvictedHostGetsNoTunnel(t *testing.T) {
	p := planOf(2, func(in *Inputs) {
		for i := range in.Hosts {
			in.Hosts[i].Liveness = mesh.Evicted
		}
	})
	if len(p.Peers) != 0 {
		t.Errorf("peers = %v, want none", p.Peers)
	}
}

// An address of the other IP version is tried only if there is no alternative.
func TestEndpointsPreferOwnAddressFamily(t *testing.T) {
	at := func(ss ...string) (out []netip.AddrPort) {
		for _, s := range ss {
			out = append(out, netip.MustParseAddrPort(s))
		}
		return out
	}
	const four, six, mapped = "192.0.2.2:6783", "[2001:db8::2]:6783", "[::ffff:192.0.2.2]:6783"

	for _, c := range []struct{ own, there, want []netip.AddrPort }{
		{at(six), at(four, six), at(six)},
		{at(four), at(six, mapped), at(mapped)},
		{at(four, six), at(four, six), at(four, six)},
		{at(six), at(four), at(four)},
		{nil, at(four, six), at(four, six)},
	} {
		p := planOf(2, func(in *Inputs) { in.OwnEndpoints, in.Hosts[1].Record.Endpoints = c.own, c.there })
		if got := p.Peers[0].Candidates; !slices.Equal(got, c.want) {
			t.Errorf("from %v to %v: %v, want %v", c.own, c.there, got, c.want)
		}
	}
}

func pfx(s string) netip.Prefix { return netip.MustParsePrefix(s) }

func TestCandidatesOfHostBehindNAT(t *testing.T) {
	at := netip.MustParseAddrPort
	lan, vpn, public := at("192.168.1.2:6783"), at("100.64.0.2:6783"), at("203.0.113.2:6783")
	for name, c := range map[string]struct {
		heard    netip.AddrPort
		withheld []netip.AddrPort
		try      []netip.AddrPort
	}{
		"never heard":   {try: []netip.AddrPort{lan, vpn}},
		"advertised":    {heard: vpn, try: []netip.AddrPort{lan, vpn}},
		"behind NAT":    {heard: public, try: []netip.AddrPort{lan, vpn}},
		"down for long": {heard: public, withheld: []netip.AddrPort{lan}, try: []netip.AddrPort{vpn, public}},
	} {
		h := mesh.Host{Record: mesh.Record{Endpoints: []netip.AddrPort{lan, vpn}}, LastAddr: c.heard, Withheld: c.withheld}
		if got := candidateEndpoints(h, nil); fmt.Sprint(got) != fmt.Sprint(c.try) {
			t.Errorf("%s: the tunnel tries %v, want %v", name, got, c.try)
		}
	}
}
