package main

import (
	"net/netip"

	"golang.org/x/sys/unix"

	"weft/host"
	"weft/internal/dualstack"
)

// addrs names the addresses that configurations and packets use.
var addrs = map[string]netip.Addr{}

func init() {
	for name, text := range map[string]string{
		"a":             "10.32.0.1",
		"b":             "10.32.0.2",
		"nested":        "10.32.8.1",
		"apart":         "172.30.5.1", // local containers
		"remote":        "10.40.0.1",
		"remote-nested": "10.32.8.130",
		"unused":        "10.32.0.77",
		"node":          "10.32.0.9",
		"client":        "10.32.0.50",
		"nested-client": "10.32.8.50",
		"client-dns":    "10.32.0.53",
		"vip":           "250.32.0.1",
		"empty-vip":     "250.32.0.2",
		"gateway":       "169.254.53.1",
		"exposure":      "169.254.53.3",
		"host":          "192.168.1.2",
		"lan":           "192.168.1.9",
		"routed":        "192.168.7.5",
		"internet":      "203.0.113.5",
		"docker0":       "172.17.0.1",
		"docker":        "172.17.0.2",
		"overlap":       "10.47.0.9",
		"loopback":      "127.0.0.1",
		"group":         "239.1.1.1",
		"host-end":      "169.254.53.2",
		"control":       "fd57:4e1f:aa01:1::1",
		"peer":          "fd57:4e1f:aa01:2::1",
		"host6":         "2001:db8::2",
		"lan6":          "2001:db8::9",
	} {
		addrs[name] = netip.MustParseAddr(text)
	}
}

var meshRange = dualstack.ForMesh([5]byte{0x57, 0x4e, 0x1f, 0xaa, 0x01})

func prefixes(texts ...string) (out []netip.Prefix) {
	for _, text := range texts {
		out = append(out, netip.MustParsePrefix(text))
	}
	return out
}

// containers are the local containers, by the name of their first address.
var containers = []struct {
	name, mac string
	addrs     []netip.Prefix
}{
	{"a", "0a:00:00:00:00:01", prefixes("10.32.0.1/12")},
	{"b", "0a:00:00:00:00:02", prefixes("10.32.0.2/12")},
	{"nested", "0a:00:00:00:00:03", prefixes("10.32.8.1/24", "172.30.5.1/24")},
}

// scenario is a state of a host.
type scenario struct {
	name     string
	features []func(*request)
	reasons  []string // some drop reasons that the packets must provoke, or else the features were not exercised

	bridgeNetfilter    bool // if the kernel has it
	stopped            bool
	stoppedByReference bool // as after a downgrade of the package
}

var gateway = scenario{
	name:     "clients and routes",
	features: []func(*request){clients, routes, dockerDNS, dualStack},
	reasons:  []string{"client outside its networks", "no gateway for this network", "the host is not a router"},
}

var scenarios = []scenario{
	{
		name: "default",
		reasons: []string{
			"spoofed source address", "mesh address from outside", "mesh address to outside", "not from the mesh",
			"no container has it", "only for containers", "only the router", "a tunnel in itself",
			"relays are known by their tunnels", "multicast comes by tunnels", "no other service of the host",
		},
	},
	{name: "dual stack", features: []func(*request){dualStack, twoPrefixes, dockerDNS, catalog}, bridgeNetfilter: true},
	{
		name:            "access rules and virtual IPs",
		features:        []func(*request){access, services, dualStack},
		reasons:         []string{"denied by access rules", "service without backends"},
		bridgeNetfilter: true,
	},
	gateway,
	{name: "exposure", features: []func(*request){exposure, twoPrefixes, services}},
	{name: "masquerade and DNS on another port", features: []func(*request){exposure, masquerade, leavePort53}},
	{
		name:     "node",
		features: []func(*request){node, policy, clients, catalog, dualStack},
		reasons:  []string{"denied by NetworkPolicy", "client outside its networks", "only the router"},
	},
	{name: "stopped", features: []func(*request){exposure, dualStack, dockerDNS}, stopped: true},
	{name: "stopped node", features: []func(*request){node, services}, stopped: true, stoppedByReference: true},
}

func (s scenario) request() request {
	r := request{Config: host.Config{
		Control:              addrs["control"],
		ControlPrefix:        netip.MustParsePrefix("fd57:4e1f:aa01::/48"),
		GossipPort:           6796,
		AdvertisedGossipPort: 7946,
		JoinPort:             6783,
		RelayPort:            6798,
		MulticastPort:        6799,
		ListenPort:           6783,
		MTU:                  1420,
		MeshPrefixes:         prefixes("10.32.0.0/12"),
		OwnedPrefixes:        prefixes("10.32.0.0/24", "10.32.8.0/25"),
		DNS:                  []netip.AddrPort{netip.AddrPortFrom(host.BridgeAddr, 53)},
	}}

	for _, c := range containers {
		r.Config.Containers = append(r.Config.Containers, host.Container{Veth: host.VethName(c.name), Addrs: c.addrs, MAC: c.mac})
	}
	for _, enable := range s.features {
		enable(&r)
	}
	return r
}

func dualStack(r *request) {
	r.IPv6 = meshRange.Prefix().Addr()
	for i, l := range r.Config.Containers {
		r.Config.Containers[i].IPv6 = meshRange.Subnets(l.Addrs)
	}
}

func twoPrefixes(r *request) { r.Config.MeshPrefixes = prefixes("10.32.0.0/12", "172.30.5.0/24") }

func dockerDNS(r *request) {
	r.Config.DNS = append(r.Config.DNS, netip.AddrPortFrom(addrs["docker0"], 53), netip.AddrPortFrom(addrs["docker0"], 80))
}

func catalog(r *request) { r.Config.CatalogPort = 8500 }

func access(r *request) {
	r.Config.Access = host.Access{
		Guarded: []netip.Addr{addrs["b"]},
		Rules: []host.AllowRule{{
			To:          addrs["b"].As4(),
			FirstSource: addrs["a"].As4(),
			LastSource:  addrs["a"].As4(),
			Proto:       unix.IPPROTO_TCP,
			FirstPort:   80,
			LastPort:    80,
		}},
	}
}

// services has one backend for each virtual IP, because the kernel would choose among several at random.
func services(r *request) {
	r.Services = []host.Service{{Addr: addrs["vip"], Backends: []netip.Addr{addrs["b"]}}, {Addr: addrs["empty-vip"]}}
}

func clients(r *request) {
	r.Config.Clients = host.Clients{Addrs: prefixes("10.32.0.50/12", "10.32.8.50/24"), DNS: addrs["client-dns"]}
}

func routes(r *request) {
	sources := prefixes("10.32.0.0/24", "10.40.0.0/24")
	r.Config.Routes = host.Routes{
		Accepted: []host.Route{{Prefix: netip.MustParsePrefix("192.168.7.0/24"), Sources: sources}},
		Exported: []host.Route{{Prefix: netip.MustParsePrefix("192.168.1.0/24"), Sources: sources}},
	}
}

func exposure(r *request) { r.Config.Exposure.Addrs = prefixes("10.32.0.9/12") }

func masquerade(r *request) { r.Config.Exposure.Masquerade = true }

func leavePort53(r *request) { r.Config.DNSSocketPort = 253 }

func node(r *request) {
	r.Config.Node = host.Node{Enabled: true, Addr: netip.PrefixFrom(addrs["node"], 12)}
}

func policy(r *request) {
	r.Config.Policy = &host.Policy{
		Pods:    []host.PolicyPod{{Addr: addrs["b"], Ingress: "web"}},
		Filters: map[string]host.PolicyFilter{"web": {Rules: []host.PolicyRule{{Proto: unix.IPPROTO_TCP, FirstPort: 80, LastPort: 80}}}},
	}
}
