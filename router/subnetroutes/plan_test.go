package subnetroutes

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	"weft/dns/directory"
	"weft/host"
	"weft/host/underlay"
	"weft/internal/bools"
	"weft/internal/prefixes"
	"weft/peer"
	"weft/router/core"
	"weft/router/payload"
)

var (
	prefix = netip.MustParsePrefix
	addr   = netip.MustParseAddr

	meshRange = prefix("10.32.0.0/12")
	shop      = prefix("10.40.0.0/22")
	unnamed   = prefix("10.41.0.0/24")
	lan       = prefix("192.168.1.0/24")
)

// gateway returns a host that is up. Each route is "PREFIX NETWORK…", where "!" marks the prefix as unreachable.
func gateway(n byte, routes ...string) Gateway {
	g := Gateway{ID: peer.ID{n}, Name: fmt.Sprint("h", n), Up: true}
	for _, text := range routes {
		words := strings.Fields(text)
		for _, network := range words[1:] {
			g.Routes = append(g.Routes, payload.Route{Prefix: prefix(words[0]), Network: strings.Trim(network, "!")})
		}
	}
	slices.SortFunc(g.Routes, payload.Route.Compare)
	g.Routes = slices.Compact(g.Routes)
	return g
}

// inputs describes host 9, which accepts private routes and has a tunnel to each other gateway.
func inputs(gateways ...Gateway) Inputs {
	in := Inputs{
		Self:     peer.ID{9},
		Gateways: gateways,
		Accept:   privateRanges,
		Range:    meshRange,
		Subnets: core.Subnets{
			ByName: directory.NewNetworks(meshRange, []directory.Network{{Name: "shop", Subnet: shop}}),
			InUse:  []netip.Prefix{unnamed, prefix("10.200.0.0/24")},
		},
		Local: []netip.Prefix{meshRange},
		Own:   []underlay.Network{{Prefix: prefix("172.17.0.0/16"), Dev: "docker0", Docker: true}},
		MTUs:  map[peer.ID]int{},
	}
	for _, g := range gateways {
		in.MTUs[g.ID] = 0
	}
	return in
}

func TestDecisions(t *testing.T) {
	const office = "192.168.1.0/24 weft"
	standby := map[netip.Prefix]string{lan: ""}
	two := func(in *Inputs) {
		*in = inputs(gateway(1, office), gateway(2, office))
		in.Current = map[netip.Prefix]peer.ID{lan: {2}}
	}

	for _, tt := range []struct {
		route  string
		change func(*Inputs)
		want   string
	}{
		{office, nil, "192.168.1.0/24 accepted via h1 (network weft)"},
		{office, func(in *Inputs) { in.Accept = nil }, "refused (network weft): this host was launched without"},
		{"100.64.0.0/24 weft", nil, "not within the prefixes of --accept-routes: 10.0.0.0/8, 172.16.0.0/12, 192.168"},
		{"192.168.0.0/15 weft", nil, "not within the prefixes"},
		{"100.64.0.0/24 weft", func(in *Inputs) { in.Accept = []netip.Prefix{prefix("100.64.0.0/10")} }, "accepted"},
		{"127.1.0.0/16 weft", nil, "it overlaps loopback addresses"},
		{"169.254.7.0/24 weft", nil, "it overlaps link-local addresses"},
		{"250.32.0.0/16 weft", nil, "it overlaps multicast or reserved addresses"},
		{"fd00::/64 weft", nil, "it is not an IPv4 network"},
		{"10.0.0.0/8 weft", nil, "it overlaps the mesh's range 10.32.0.0/12"},
		{"10.200.0.0/16 weft", nil, "it overlaps the mesh's subnet 10.200.0.0/24"},
		{"172.16.0.0/12 weft", nil, "it overlaps this host's network 172.17.0.0/16 on docker0"},
		{office, func(in *Inputs) { in.Gateways[0].Up = false }, "down (network weft): no gateway is up: h1 is unreach"},
		{office, func(in *Inputs) { clear(in.MTUs) }, "h1 is unreachable"},
		{office + " !", nil, "no gateway is up: h1 has no route to it"},
		{office, two, "via h2"},
		{office, func(in *Inputs) { two(in); in.Gateways[1].Standby = standby }, "via h1"},
		{office, func(in *Inputs) { two(in); in.Gateways[0].Standby, in.Gateways[1].Standby = standby, standby }, "via h2"},
		{office, func(in *Inputs) { two(in); in.Gateways[0].Up, in.Gateways[1].Standby = false, standby }, "via h2"},
		{office, func(in *Inputs) { two(in); in.Gateways[1].RouterDown = true }, "via h2"},
		{office, func(in *Inputs) { two(in); in.Gateways[1].Up = false }, "via h1"},
		{office, func(in *Inputs) { two(in); in.Current, in.Gateways[0].RouterDown = nil, true }, "via h2"},
		{office, func(in *Inputs) { two(in); in.Gateways[1] = gateway(2, "192.168.1.0/24 shop") }, "via h1"},
		{office, func(in *Inputs) {
			two(in)
			in.Gateways[1], in.Local = gateway(2, "192.168.1.0/24 shop"), []netip.Prefix{meshRange, shop}
		}, "h2 does not serve 10.32.0.0/12"},
		{office, func(in *Inputs) { in.Self, in.Accept = peer.ID{1}, nil }, "advertised (network weft)"},
		{office + " gone", func(in *Inputs) { in.Self = peer.ID{1} }, "has no network gone at present"},
		{office, func(in *Inputs) { in.Gateways = append(in.Gateways, gateway(9, "192.168.1.7/32 weft")) },
			"it overlaps 192.168.1.7/32, which this host advertises"},
	} {
		in := inputs(gateway(1, tt.route))
		if tt.change != nil {
			tt.change(&in)
		}
		if got := MakePlan(in).Report()[0].String(); !strings.Contains(got, tt.want) {
			t.Errorf("got %q, want %q", got, tt.want)
		}
	}
}

func TestReportShowsInheritedNetworks(t *testing.T) {
	const printer = "192.168.1.7/32 shop"
	for _, tt := range []struct {
		name     string
		gateways []Gateway
		want     []string
	}{
		{"accepted", []Gateway{gateway(1, "192.168.1.0/24 weft", printer)}, []string{"shop", "weft"}},
		{"advertised", []Gateway{gateway(9, "192.168.1.0/24 weft shop", printer)}, []string{"shop", "weft"}},
		{"nothing from an exit", []Gateway{gateway(1, "0.0.0.0/0 weft", printer)}, []string{"shop"}},
		{"nothing from another gateway", []Gateway{gateway(1, "192.168.1.0/24 weft"), gateway(2, printer)}, []string{"shop"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got := MakePlan(inputs(tt.gateways...)).Report()[1]
			if !slices.Equal(got.Networks, tt.want) {
				t.Errorf("%v has the networks %v, want %v", got.Prefix, got.Networks, tt.want)
			}
		})
	}
}

func TestOwnNetworksAndListedPrefixes(t *testing.T) {
	wide := underlay.Network{Prefix: prefix("192.168.0.0/16"), Dev: "eth0", NextHop: true}
	onLink := underlay.Network{Prefix: wide.Prefix, Dev: "eth0"}
	bridge := underlay.Network{Prefix: prefix("192.168.0.0/20"), Dev: "br-0123456789ab", Docker: true}
	exact := []netip.Prefix{lan}

	for _, tt := range []struct {
		name         string
		accept       []netip.Prefix
		own          []underlay.Network
		hint, notice string // no hint: accepted
	}{
		{"listed, in a wider route", exact, []underlay.Network{wide}, "", ""},
		{"not listed", privateRanges[2:], []underlay.Network{wide}, "weft set --accept-routes=192.168.0.0/16,192.168.1.0/24", ""},
		{"in a wider link", exact, []underlay.Network{onLink}, "default route", ""},
		{"a link inside both", exact, []underlay.Network{wide, {Prefix: prefix("192.168.1.0/25")}}, "default route", ""},
		{"an equal route", exact, []underlay.Network{{Prefix: lan, NextHop: true}}, "default route", ""},
		{"taken by Docker", exact, []underlay.Network{wide, bridge}, "docker network rm 0123456789ab", "192.168.0.0/20"},
		{"unwanted, and in Docker's", privateRanges[:1], []underlay.Network{bridge}, "weft set", ""},
	} {
		in := inputs(gateway(1, "192.168.1.0/24 weft"))
		in.Accept, in.Own = tt.accept, tt.own
		p := MakePlan(in)
		r, _, _ := p.Explain(addr("10.32.0.1"), addr("192.168.1.20"))
		if r.OK != (tt.hint == "") || !strings.Contains(r.Try, tt.hint) {
			t.Errorf("%s: Explain = %+v, want the hint %q", tt.name, r, tt.hint)
		}
		if got := p.Notices(); (len(got) > 0) != (tt.notice != "") || !strings.Contains(fmt.Sprint(got), tt.notice) {
			t.Errorf("%s: Notices = %v, want %q", tt.name, got, tt.notice)
		}
	}
}

func TestClientUsesRoutesOfAllItsNetworks(t *testing.T) {
	in := inputs(gateway(1, "192.168.1.0/24 shop", "192.168.2.0/24 10.41.0.0/24"))
	usual, inShop, alone := prefix("10.32.0.7/12"), prefix("10.40.0.7/22"), prefix("10.32.0.8/12")
	in.Clients = [][]netip.Prefix{{usual, inShop}, {alone}}
	want := []host.Route{{
		Prefix:  lan,
		Sources: []netip.Prefix{prefix("10.32.0.7/32"), shop},
		Aliases: []host.SourceNAT{{From: usual.Addr(), To: inShop.Addr()}},
	}, {Prefix: prefix("192.168.2.0/24"), Sources: []netip.Prefix{unnamed}}}
	if got := MakePlan(in).Host.Accepted; !reflect.DeepEqual(got, want) {
		t.Errorf("accepted routes: got %v, want %v", got, want)
	}
}

func TestAuxiliaryAddressUsesRoutesOfItsNetwork(t *testing.T) {
	in := inputs(gateway(1, "192.168.1.0/24 shop"))
	single := prefix("10.40.0.2/32")
	in.Subnets.InUse = append(in.Subnets.InUse, single)
	if got := MakePlan(in).Host.Accepted[0].Sources; !slices.Equal(got, []netip.Prefix{shop}) {
		t.Errorf("the route admits %v, want all of %v", got, shop)
	}

	// A container whose own subnet is a single address belongs to no other network.
	in.Local = append(in.Local, single)
	if got := MakePlan(in).Host.Accepted[0].Sources; prefixes.AnyContains(got, single.Addr()) {
		t.Errorf("the route admits %v, which includes the container in %v", got, single)
	}
}

func TestDialerAddresses(t *testing.T) {
	in := inputs(gateway(1, "192.168.1.0/24 shop", "192.168.2.0/24 weft shop", "100.64.0.0/24 weft"))
	usual, inShop := prefix("10.32.0.7/12"), prefix("10.40.0.7/22")

	for _, tt := range []struct {
		server string
		have   []netip.Prefix
		want   string
	}{
		{"192.168.1.53", nil, "[net:10.40.0.0/22] []"},
		{"192.168.1.53", []netip.Prefix{usual}, "[net:10.40.0.0/22] [ip:10.32.0.7/12]"},
		{"192.168.2.53", nil, "[net:10.32.0.0/12] []"},
		{"192.168.2.53", []netip.Prefix{inShop}, "[] []"},
		{"100.64.0.53", []netip.Prefix{usual}, "[] [ip:10.32.0.7/12]"}, // refused
	} {
		for _, up := range []bool{true, false} {
			in.Gateways[0].Up = up
			if got := fmt.Sprint(MakePlan(in).addrsFor([]netip.Addr{addr(tt.server)}, tt.have)); got != tt.want {
				t.Errorf("gateway up=%t: addrsFor(%s, %v) = %s, want %s", up, tt.server, tt.have, got, tt.want)
			}
		}
	}
}

func TestLimits(t *testing.T) {
	var gateways []Gateway
	for n := range byte(6) {
		var routes []string
		for i := range maxAdvertised + 5 {
			routes = append(routes, fmt.Sprintf("10.%d.%d.0/24 weft", n, i))
		}
		gateways = append(gateways, gateway(n+1, routes...))
	}
	in := inputs(gateways...)
	last := prefix("10.5.0.0/24")
	in.Current = map[netip.Prefix]peer.ID{last: {6}}

	p := MakePlan(in)
	if len(p.Report()) != 6*maxAdvertised || len(p.Host.Accepted) != maxAccepted || p.Via[last] != (peer.ID{6}) {
		t.Errorf("%d routes, %d accepted, %v via %v", len(p.Report()), len(p.Host.Accepted), last, p.Via[last])
	}
}

func TestClientPrefixesOmitTheEndpoint(t *testing.T) {
	p := MakePlan(inputs(gateway(1, "192.168.1.0/30 weft", "192.168.2.0/24 shop")))
	got, warnings := p.ClientPrefixes([]netip.Prefix{meshRange}, addr("192.168.1.1"))
	if joinPrefixes(got) != "192.168.1.0/32, 192.168.1.2/31" || len(warnings) != 1 {
		t.Errorf("got %v, %q", got, warnings)
	}
	if got, _ := p.ClientPrefixes([]netip.Prefix{shop}, netip.Addr{}); joinPrefixes(got) != "192.168.2.0/24" {
		t.Errorf("got %v", got)
	}
}

func TestExplain(t *testing.T) {
	in := inputs(gateway(1, "192.168.0.0/16 weft", "172.17.0.0/24 weft"), gateway(2, "192.168.1.0/24 shop"))
	plan := MakePlan(in)

	for _, c := range [][3]string{
		{"10.32.0.5", "192.168.2.1", "true uses the route 192.168.0.0/16 via h1"},
		{"10.40.0.5", "192.168.1.1", "true uses the route 192.168.1.0/24 via h2"},
		{"10.32.0.5", "192.168.1.1", "on h2: weft expose --route 192.168.1.0/24 --network shop,weft"},
		{"10.41.0.5", "192.168.2.1", "--network weft,10.41.0.0/24"},
		{"10.32.0.5", "172.17.0.1", "false does not use the route 172.17.0.0/24: it overlaps"},
	} {
		r, _, found := plan.Explain(addr(c[0]), addr(c[1]))
		if got := fmt.Sprint(r.OK, " ", r.Text, "; ", r.Try); !found || !strings.Contains(got, c[2]) {
			t.Errorf("%s to %s: got %q, want %q", c[0], c[1], got, c[2])
		}
	}

	if _, via, _ := plan.Explain(addr("10.40.0.5"), addr("192.168.1.1")); via != in.Gateways[1].ID {
		t.Errorf("the gateway is %v, want h2", via)
	}
	if _, _, found := plan.Explain(addr("10.32.0.5"), addr("10.1.1.1")); found {
		t.Error("found a route that no host advertises")
	}
}

func pick[T any](random *rand.Rand, from ...T) T { return from[random.IntN(len(from))] }

func randomInputs(random *rand.Rand) Inputs {
	var gateways []Gateway
	for _, n := range []byte{1, 2, 3, 9} {
		var routes []string
		for range random.IntN(5) * bools.Int(n != 9 || random.IntN(3) == 0) {
			routes = append(routes, pick(random,
				"192.168.0.0/16", "192.168.1.0/24", "192.168.1.0/24", "192.168.1.128/25", "192.168.2.0/24", "10.1.0.0/16",
				"10.0.0.0/8", "172.17.1.0/24", "100.64.0.0/24", "127.0.0.0/24", "169.254.0.0/15", "0.0.0.0/0",
			)+" "+pick(random, "weft", "weft", "shop", "weft shop", "10.41.0.0/24", "10.200.0.0/24", "gone", "weft !"))
		}
		g := gateway(n, routes...)
		g.Up, g.RouterDown = n == 9 || random.IntN(4) > 0, random.IntN(4) == 0
		gateways = append(gateways, g)
	}

	in := inputs(gateways...)
	in.Accept = pick(random, nil, privateRanges, privateRanges, []netip.Prefix{lan}, []netip.Prefix{prefix("0.0.0.0/0")})
	in.AcceptExit = pick(random, nil, []string{"weft", "shop", "10.41.0.0/24", "10.200.0.0/24", "gone"})
	in.Local = pick(random, nil, []netip.Prefix{meshRange}, []netip.Prefix{shop}, []netip.Prefix{meshRange, shop})
	in.Current = map[netip.Prefix]peer.ID{lan: {byte(random.IntN(4))}}
	return in
}

// members has a container of each network that randomInputs can resolve.
var members = map[string]netip.Prefix{
	"weft":         prefix("10.40.4.1/12"),
	"shop":         prefix("10.40.3.255/22"),
	"10.41.0.0/24": prefix("10.41.0.1/24"),
}

// covers reports whether a gateway advertises all of a prefix to a network.
func covers(g Gateway, p netip.Prefix, network string) bool {
	return slices.ContainsFunc(g.Routes, func(r payload.Route) bool {
		return r.Network == network && prefixes.Contains(r.Prefix, p) && isExit(r) == (p == host.Internet)
	})
}

func advertises(g Gateway, p netip.Prefix) bool {
	return slices.ContainsFunc(g.Routes, func(r payload.Route) bool { return r.Prefix == p })
}

func carries(g Gateway, p netip.Prefix) bool {
	return g.Up && advertises(g, p) && !slices.Contains(g.Routes, payload.Route{Prefix: p})
}

// acceptable restates the rules for the prefixes of randomInputs.
func acceptable(in Inputs, p netip.Prefix) bool {
	if p == host.Internet {
		return len(in.AcceptExit) > 0 && !advertises(in.Gateways[3], p)
	}
	forbidden := []netip.Prefix{prefix("127.0.0.0/8"), prefix("169.254.0.0/16"), meshRange, in.Own[0].Prefix}
	for _, r := range in.Gateways[3].Routes {
		if !isExit(r) {
			forbidden = append(forbidden, r.Prefix)
		}
	}
	return !slices.ContainsFunc(forbidden, p.Overlaps) &&
		slices.ContainsFunc(in.Accept, func(a netip.Prefix) bool { return prefixes.Contains(a, p) })
}

func checkSources(t *testing.T, r host.Route, g Gateway) {
	for network, a := range members {
		got := slices.ContainsFunc(r.Sources, func(s netip.Prefix) bool { return s.Contains(a.Addr()) })
		if want := covers(g, r.Prefix, network); got != want {
			t.Errorf("%s may use %v through %q: %t, want %t", network, r.Prefix, g.Name, got, want)
		}
	}
	if slices.ContainsFunc(r.Sources, func(s netip.Prefix) bool { return !prefixes.Contains(meshRange, s) }) {
		t.Errorf("%v has sources outside the mesh: %v", r.Prefix, r.Sources)
	}
}

func checkPlan(t *testing.T, in Inputs, plan Plan) {
	for _, g := range in.Gateways[:3] {
		for _, r := range g.Routes {
			via, got := plan.Via[r.Prefix]
			if want := acceptable(in, r.Prefix); got != want {
				t.Errorf("accepts %v: %t, want %t", r.Prefix, got, want)
			}
			if got && via.IsZero() && carries(g, r.Prefix) {
				t.Errorf("%v is down although %s carries it", r.Prefix, g.Name)
			}
			a, member := members[r.Network]
			routed := slices.ContainsFunc(plan.PortRoutes([]netip.Prefix{a}), func(x host.InterfaceRoute) bool {
				return x == host.InterfaceRoute{Prefix: r.Prefix, Source: a.Addr()}
			})
			if member && routed != got {
				t.Errorf("a container of %s has a route to %v: %t, want %t", r.Network, r.Prefix, routed, got)
			}
		}
	}

	for _, r := range plan.Host.Accepted {
		var g Gateway
		if via := plan.Via[r.Prefix]; !via.IsZero() {
			g = in.Gateways[via[0]-1]
			if !carries(g, r.Prefix) {
				t.Errorf("%v goes through %s, which does not carry it", r.Prefix, g.Name)
			}
		}
		checkSources(t, r, g)
	}

	for _, r := range plan.Host.Exported {
		invalid := func(p netip.Prefix) bool { return host.CheckRoute(p) != nil || meshRange.Overlaps(p) }
		if !advertises(in.Gateways[3], r.Prefix) || slices.ContainsFunc(r.Destinations(), invalid) {
			t.Errorf("exports %v", r.Prefix)
		}
		checkSources(t, r, in.Gateways[3])
	}
}

func TestPlanProperties(t *testing.T) {
	accepted := 0
	for seed := range uint64(2000) {
		in := randomInputs(rand.New(rand.NewPCG(seed, 0)))
		p := MakePlan(in)
		checkPlan(t, in, p)
		accepted += len(p.Via)

		// Once applied, the plan is stable, even if the gateways' routers stop or start.
		in.Current = p.Via
		for i := range in.Gateways {
			in.Gateways[i].RouterDown = !in.Gateways[i].RouterDown
		}
		if again := MakePlan(in); !reflect.DeepEqual(again, p) {
			t.Errorf("the next plan differs:\n%+v\n%+v", p, again)
		}
		if t.Failed() {
			t.Fatalf("seed %d: %+v", seed, in)
		}
	}
	if accepted < 1000 {
		t.Errorf("only %d routes were accepted", accepted)
	}
}
