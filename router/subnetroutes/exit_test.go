package subnetroutes

import (
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	"weft/api/routerclient"
	"weft/host"
	"weft/host/underlay"
	"weft/internal/prefixes"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
	"weft/router/tunnel"
)

// allowedIPs returns what a plan adds to the allowed IPs of host 1.
func allowedIPs(p Plan) []netip.Prefix {
	peers := []tunnel.Peer{{ID: peer.ID{1}}}
	p.AddToPeers(peers)
	return peers[0].Config.AllowedIPs
}

// A host that does not use an exit gets exactly the rules and routes that it has in a mesh without one.
func TestExitNeedsItsOwnConsent(t *testing.T) {
	for name, change := range map[string]func(*Inputs){
		"all prefixes":  func(in *Inputs) { in.Accept = []netip.Prefix{host.Internet} },
		"node":          func(in *Inputs) { in.AcceptExit, in.Node = []string{"shop"}, true },
		"other network": func(in *Inputs) { in.AcceptExit = []string{"weft"} },
	} {
		with := inputs(gateway(1, "0.0.0.0/0 shop", "192.168.1.0/24 weft"))
		without := inputs(gateway(1, "192.168.1.0/24 weft"))
		change(&with)
		change(&without)

		if got, want := MakePlan(with).Host, MakePlan(without).Host; !reflect.DeepEqual(got, want) {
			t.Errorf("%s: the routes are %v, want %v", name, got, want)
		}
		if p := MakePlan(with); p.PortRoutes([]netip.Prefix{shop}) != nil || !slices.Equal(allowedIPs(p), []netip.Prefix{lan}) {
			t.Errorf("%s: containers get %v, and the gateway gets %v", name, p.PortRoutes([]netip.Prefix{shop}), allowedIPs(p))
		}
	}
}

func TestExitLeadsOnlyToPublicAddresses(t *testing.T) {
	in := inputs(gateway(1, "0.0.0.0/0 shop"), gateway(2, "198.51.100.0/25 weft"))
	in.AcceptExit, in.Accept = []string{"shop"}, []netip.Prefix{host.Internet}
	in.Own = append(in.Own, underlay.Network{Prefix: prefix("192.0.2.0/24"), Dev: "eth0"})
	in.Claimed = []netip.Prefix{prefix("203.0.113.9/32")}

	plan := MakePlan(in)
	leadsTo := allowedIPs(plan)
	for _, text := range []string{
		"10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "169.254.0.0/16", "172.16.0.0/12", "192.168.0.0/16",
		"224.0.0.0/3", "198.51.100.0/25", "192.0.2.0/24", "203.0.113.9/32",
	} {
		if slices.ContainsFunc(leadsTo, prefix(text).Overlaps) {
			t.Errorf("the exit overlaps %s", text)
		}
	}
	server := addr("198.51.100.200")
	if !prefixes.AnyContains(leadsTo, server) {
		t.Errorf("the exit does not lead to %v", server)
	}
	if plan.subnetsFor(server) != nil {
		t.Error("the queries of --dns-forward take the exit")
	}
}

func TestExitServesOnlyListedNetworks(t *testing.T) {
	for _, listed := range []string{"shop", "SHOP", shop.String()} {
		in := inputs(gateway(1, "0.0.0.0/0 weft"), gateway(2, "0.0.0.0/0 shop weft "+unnamed.String()))
		in.AcceptExit = []string{listed}

		p := MakePlan(in)
		if got := p.Host.Accepted[0].Sources; !slices.Equal(got, []netip.Prefix{shop}) || p.Notices() != nil {
			t.Errorf("%s: the sources are %v, with the notices %v", listed, got, p.Notices())
		}
		if got := p.PortRoutes([]netip.Prefix{meshRange, unnamed}); got != nil {
			t.Errorf("%s: other networks get %v", listed, got)
		}
		r, _, _ := p.Explain(unnamed.Addr().Next(), addr("198.51.100.1"))
		if want := "weft set --accept-exit=" + listed + "," + unnamed.String(); r.OK || r.Try != want {
			t.Errorf("%s: the result is %+v, want the hint %q", listed, r, want)
		}

		in.Gateways[1].Up = false
		if via := MakePlan(in).Via[host.Internet]; !via.IsZero() {
			t.Errorf("%s: the exit moves to %v, which does not serve that network", listed, via)
		}
	}
}

func TestMissingExitIsReported(t *testing.T) {
	for name, in := range map[string]Inputs{
		"no gateway":    inputs(),
		"other network": inputs(gateway(1, "0.0.0.0/0 weft")),
		"own exit":      inputs(gateway(1, "0.0.0.0/0 shop"), gateway(9, "0.0.0.0/0 weft")),
	} {
		in.AcceptExit = []string{"shop"}
		if got := MakePlan(in).Notices(); len(got) != 1 {
			t.Errorf("%s: the notices are %v, want one", name, got)
		}
	}
}

func TestAcceptExitIsNoSwitch(t *testing.T) {
	for _, v := range []string{"true", "false", "0.0.0.0/0", "--ipv6", "192.0.2.1", strings.Repeat("secret", 20)} {
		if _, err := ParseAcceptExit([]string{v}); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: the error is %v", v, err)
		}
	}
}

func TestExitOpensNoOtherRoute(t *testing.T) {
	for _, n := range []byte{1, 9} {
		in := inputs(gateway(n, "0.0.0.0/0 shop", "192.168.1.0/24 weft"))
		in.AcceptExit = []string{"shop"}
		if got := MakePlan(in).PortRoutes([]netip.Prefix{shop}); len(got) != 1 || got[0].Prefix != host.Internet {
			t.Errorf("with host %d as the gateway, the exit's network gets %v", n, got)
		}
	}
}

func TestExitGivesClientsAFullTunnel(t *testing.T) {
	p := MakePlan(inputs(gateway(9, "0.0.0.0/0 shop")))
	got, warnings := p.ClientPrefixes([]netip.Prefix{shop}, addr("203.0.113.7"))
	if joinPrefixes(got) != "0.0.0.0/0, ::/0" || !slices.Equal(warnings, []string{fullTunnelWarning}) {
		t.Errorf("a client of the network gets %v, with the warnings %q", got, warnings)
	}
	if got, warnings := p.ClientPrefixes([]netip.Prefix{meshRange}, addr("203.0.113.7")); len(got)+len(warnings) > 0 {
		t.Errorf("a client of another network gets %v, with the warnings %q", got, warnings)
	}
}

var exitRequest = routerclient.RoutesRequest{Prefixes: []string{"0.0.0.0/0"}, Networks: []string{"shop"}}

// draftLog collects what a host appends to an empty oplog.
type draftLog []oplog.Draft

func (*draftLog) State() *mesh.State { return new(mesh.State) }

func (l *draftLog) Append(drafts ...oplog.Draft) ([]oplog.Entry, error) {
	*l = append(*l, drafts...)
	return nil, nil
}

func TestExitIsHiddenFromOlderReleases(t *testing.T) {
	m := &machine{values: map[string][]byte{}, exit: map[string][]byte{}}
	f := m.start(t)
	if _, err := f.applyEdit(exitRequest, f.advertise); err != nil {
		t.Fatal(err)
	}
	if len(m.values) > 0 {
		t.Errorf("after a rollback, the gateway has the routes %q", m.values)
	}

	var entries draftLog
	if err := m.start(t).opts.Entries.Publish(&entries); err != nil {
		t.Fatal(err)
	}
	if len(entries) != 1 || entries[0].Kind != 22 {
		t.Errorf("after a restart, the oplog has %v, want one entry of kind 22", entries)
	}

	exit := gateway(1, "0.0.0.0/0 shop").Routes
	if got := withExit(mesh.Host{}, exit, exit); len(got) > 0 {
		t.Errorf("a host without the feature bit offers %v", got)
	}
}

func TestHostsThatCannotBeExitNodes(t *testing.T) {
	for reason, change := range map[string]func(*Options){
		"node mode":     func(o *Options) { o.Node = true },
		"--accept-exit": func(o *Options) { o.AcceptExit = []string{"mail"} },
	} {
		f := (&machine{exit: map[string][]byte{}}).start(t)
		change(&f.opts)
		_, err := f.applyEdit(exitRequest, f.advertise)
		if err == nil || !strings.Contains(err.Error(), reason) || len(f.allOwnEntries()) > 0 {
			t.Errorf("with %s: got %v, and the routes %v", reason, err, f.allOwnEntries())
		}
	}
}

func TestNodeStopsOfferingItsExit(t *testing.T) {
	f := (&machine{exit: map[string][]byte{}}).start(t)
	if _, err := f.applyEdit(exitRequest, f.advertise); err != nil {
		t.Fatal(err)
	}

	f.opts.Node = true
	if got := f.entriesToAnnounce(); len(got) > 0 {
		t.Errorf("other hosts are still offered %v", got)
	}
	if len(f.allOwnEntries()) == 0 {
		t.Error("the node's own plan lacks the exit, so its status cannot report the refusal")
	}
}

func TestExitBehindNATWarns(t *testing.T) {
	for own, want := range map[string]bool{"192.168.1.1/32": true, "100.64.0.1/32": true, "203.0.113.7/32": false} {
		warnings := strings.Join(exitWarnings([]string{"shop"}, []netip.Prefix{prefix(own)}), "; ")
		if strings.Contains(warnings, "behind a NAT") != want {
			t.Errorf("with the address %s, the warnings are %q", own, warnings)
		}
	}
}

func TestCheckBypass(t *testing.T) {
	f := (&machine{exit: map[string][]byte{}}).start(t)
	shop := inputs().Subnets.ByName.Subnets("shop")[0]
	for _, tt := range []struct {
		listed  string
		network payload.Network
		refused bool
	}{
		{"", payload.Network{Name: "shop", Subnet: shop}, false},
		{"weft", payload.Network{Name: "shop", Subnet: shop}, false},
		{"weft Mail", payload.Network{Name: "mail"}, true},
		{shop.String(), payload.Network{Name: "shop", Subnet: shop}, true},
		{"shop", payload.Network{Name: "other-name", Subnet: shop}, true},
		{"shop", payload.Network{Name: "no-subnet-yet"}, false},
	} {
		if err := f.CheckBypass(strings.Fields(tt.listed), tt.network); (err != nil) != tt.refused {
			t.Errorf("CheckBypass(%q, %v) = %v, want refused = %v", tt.listed, tt.network, err, tt.refused)
		}
	}

	exitNode := (&machine{exit: map[string][]byte{"0.0.0.0/0": []byte(`{"Networks":["shop"]}`)}}).start(t)
	if err := exitNode.CheckBypass([]string{"shop"}, payload.Network{Name: "shop", Subnet: shop}); err != nil {
		t.Errorf("on an exit node: %v", err)
	}
}
