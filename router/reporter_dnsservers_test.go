package router

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/host"
)

// testServers are DNS servers by name. The mesh is 10.32.0.0/12.
var testServers = map[string]netip.AddrPort{
	"outside":  netip.MustParseAddrPort("192.0.2.53:53"),
	"loopback": netip.MustParseAddrPort("127.0.0.1:5300"),
	"bypassed": netip.MustParseAddrPort("10.41.0.53:53"), // the host has its own route to it
	"weft":     netip.MustParseAddrPort("10.32.0.53:53"),
	"mapped":   netip.MustParseAddrPort("[::ffff:10.32.0.53]:53"),
	"stopped":  netip.MustParseAddrPort("10.32.0.54:53"),
	"shop":     netip.MustParseAddrPort("10.40.1.53:53"),
	"shop5335": netip.MustParseAddrPort("10.40.1.54:5335"),
}

func namedServers(names string) (servers []netip.AddrPort) {
	for name := range strings.FieldsSeq(names) {
		servers = append(servers, testServers[name])
	}
	return servers
}

// hostOn returns a host that is a node or exposed on some networks, and a model of the servers that reply to it.
func hostOn(networks string) (*host.Config, func(netip.AddrPort) bool) {
	config := &host.Config{MeshPrefixes: []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12")}}
	var reached []netip.AddrPort
	for network := range strings.FieldsSeq(networks) {
		switch network {
		case "node":
			config.Node.Enabled = true
			reached = append(reached, namedServers("weft")...)
		case "weft":
			config.Exposure.Addrs = append(config.Exposure.Addrs, netip.MustParsePrefix("10.32.0.1/12"))
			reached = append(reached, namedServers("weft")...)
		case "shop":
			config.Exposure.Addrs = append(config.Exposure.Addrs, netip.MustParsePrefix("10.40.1.1/24"))
			reached = append(reached, namedServers("shop shop5335")...)
		}
	}
	return config, func(s netip.AddrPort) bool { return slices.Contains(reached, s) }
}

func isBypassed(a netip.Addr) bool { return a == testServers["bypassed"].Addr() }

func TestUnreachableDNSServers(t *testing.T) {
	type domains = map[string]string
	for _, tt := range []struct {
		name, on, own, upstream string
		forward                 domains
		noDNS                   bool
		want                    string
	}{
		{name: "no servers"},
		{name: "outside the mesh", own: "outside", upstream: "outside"},
		{name: "published on loopback", upstream: "loopback"},
		{name: "with a route of its own", on: "weft", upstream: "bypassed"},
		{name: "not exposed", upstream: "weft", want: "weft"},
		{name: "exposed on its network", on: "shop", upstream: "shop"},
		{name: "exposed on another network", on: "shop", upstream: "weft", want: "weft"},
		{name: "exposed on the enclosing subnet", on: "weft", upstream: "shop", want: "shop"},
		{name: "exposed on both networks", on: "weft shop", upstream: "shop"},
		{name: "silent on the host's network", on: "weft", upstream: "stopped", want: "stopped"},
		{name: "node", on: "node", upstream: "weft"},
		{name: "node and another network", on: "node", upstream: "shop", want: "shop"},
		{name: "IPv4-mapped address", upstream: "mapped", want: "mapped"},
		{name: "other port", upstream: "shop5335", want: "shop5335"},
		{name: "other port, exposed", on: "shop", upstream: "shop5335"},

		{name: "before an outside server", upstream: "weft outside"},
		{name: "after an outside server", on: "shop", upstream: "outside weft"},
		{name: "beside a reachable container", on: "shop", upstream: "weft shop"},
		{name: "beside an unreachable container", on: "weft", upstream: "shop stopped", want: "stopped shop"},
		{name: "the host's server replaces no upstream", own: "outside", upstream: "weft", want: "weft"},

		{name: "an upstream replaces no forwarder", upstream: "outside", forward: domains{"a.test": "weft"}, want: "weft"},
		{name: "a forwarder replaces no upstream", upstream: "weft", forward: domains{"a.test": "outside"}, want: "weft"},
		{name: "reachable forwarder", on: "shop", forward: domains{"a.test": "shop"}},
		{name: "second forwarder", forward: domains{"a.test": "weft outside"}},
		{name: "two spellings of a domain", forward: domains{"a.test": "weft", "A.test.": "outside"}},
		{name: "parent domain", forward: domains{"b.a.test": "weft", "a.test": "outside"}, want: "weft"},
		{name: "needed for one domain", upstream: "weft outside", forward: domains{"a.test": "weft"}, want: "weft"},
		{name: "needed three times", own: "weft", upstream: "weft", forward: domains{"a.test": "weft"}, want: "weft"},

		{name: "the host's programs wait for each server", own: "weft outside", upstream: "outside", want: "weft"},
		{name: "the host's server on another network", on: "weft", own: "shop", want: "shop"},
		{name: "unused", noDNS: true, upstream: "weft", forward: domains{"a.test": "shop"}},
		{name: "the host's server without DNS", noDNS: true, own: "weft", want: "weft"},
		{name: "the exposed host's server without DNS", noDNS: true, on: "weft", own: "stopped"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			o := Options{NoDNS: tt.noDNS, Upstream: namedServers(tt.upstream), DNSForward: map[string][]netip.AddrPort{}}
			for domain, names := range tt.forward {
				o.DNSForward[domain] = namedServers(names)
			}
			var own []netip.Addr
			for _, s := range namedServers(tt.own) {
				own = append(own, s.Addr())
			}
			config, replies := hostOn(tt.on)

			got := new(dnsProbes).findUnreachable(o, config, hostResolvers{own, isBypassed, replies})
			if want := namedServers(tt.want); !slices.Equal(got, want) {
				t.Errorf("the unreachable servers are %v, want %v", got, want)
			}
		})
	}
}

func TestDNSReplyHoldsUntilExposureChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var probes dnsProbes
		opts := Options{Upstream: namedServers("shop")}

		for _, step := range []struct {
			name, on   string
			after      time.Duration
			runs, lost bool
		}{
			{name: "not started", on: "shop", lost: true},
			{name: "not queried again yet", on: "shop", runs: true, lost: true},
			{name: "queried again", on: "shop", after: 2 * dnsProbeInterval, runs: true},
			{name: "its host is off", on: "shop", after: time.Hour},
			{name: "exposed elsewhere", on: "weft", runs: true, lost: true},
			{name: "exposed there again", on: "weft shop", runs: true},
		} {
			time.Sleep(step.after)
			config, reaches := hostOn(step.on)
			replies := func(s netip.AddrPort) bool { return step.runs && reaches(s) }
			if got := probes.findUnreachable(opts, config, hostResolvers{nil, isBypassed, replies}); (len(got) > 0) != step.lost {
				t.Errorf("%s: the unreachable servers are %v", step.name, got)
			}
		}
	})
}

// A forwarder is queried about the domains of its --dns-forward rules, because it may answer nothing else.
func TestForwarderIsQueriedForItsDomain(t *testing.T) {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	go func() {
		message := make([]byte, 512)
		for {
			n, client, err := conn.ReadFrom(message)
			if err != nil {
				return
			}
			if strings.Contains(string(message[:n]), "corp") {
				message[2] |= 0x80 // the query becomes a reply
				conn.WriteTo(message[:n], client)
			}
		}
	}()

	server := conn.LocalAddr().(*net.UDPAddr).AddrPort()
	r := &reporter{shared: &shared{opts: Options{DNSForward: map[string][]netip.AddrPort{"corp.example": {server}}}}}
	if !r.serverReplies(server) {
		t.Error("the forwarder counts as unreachable")
	}
}
