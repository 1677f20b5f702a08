package expose

import (
	"net"
	"net/netip"
	"slices"
	"strings"

	"weft/api"
	"weft/dns/directory"
)

// checkLoops refuses settings in which a published port forwards to itself, unless it did so before. One datagram
// would circle forever, and one connection would use up the port's limit.
func (e *Exposer) checkLoops(before, next settings) error {
	local, err := net.InterfaceAddrs()
	if err != nil {
		return err
	}

	graph := portGraph{settings: before, addrsOf: e.opts.Containers.Addrs, networks: e.newFinder().networks}
	for _, a := range local {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			graph.hostAddrs = append(graph.hostAddrs, p.Addr())
		}
	}

	// A loop that exists already must not block unrelated requests, so only new ones are refused.
	existingLoops := graph.loopingPorts()
	graph.settings = next
	for _, p := range graph.loopingPorts() {
		if !slices.ContainsFunc(existingLoops, func(o publication) bool { return o.forwardSpec() == p.forwardSpec() }) {
			return api.BadRequest("use another host port; `weft status` shows what is exposed",
				"forwarding loop: port %s forwards to %s:%d, which forwards back to it", p.hostPort(), p.Name, p.Port)
		}
	}
	return nil
}

// portGraph follows published ports back to this host, through its imports and its own mesh address. It does not
// see other hosts, and resolves no hostname except localhost.
type portGraph struct {
	settings
	hostAddrs []netip.Addr                    // the host's addresses
	addrsOf   func(key string) []netip.Prefix // a namespace's addresses
	networks  directory.Networks
}

// loopingPorts returns the published ports that can reach themselves.
func (g portGraph) loopingPorts() (out []publication) {
	for _, start := range g.Published {
		// This is a breadth-first search, with reached as its queue.
		reached := g.portsReachedFrom(start)
		for i := 0; i < len(reached); i++ {
			for _, p := range g.portsReachedFrom(reached[i]) {
				if !slices.Contains(reached, p) {
					reached = append(reached, p)
				}
			}
		}

		if slices.Contains(reached, start) {
			out = append(out, start)
		}
	}
	return out
}

// portsReachedFrom returns the published ports of this host that receive what another published port forwards.
func (g portGraph) portsReachedFrom(from publication) (out []publication) {
	// isTarget reports whether the port forwards to one of the router's namespaces: by its name, by one of its
	// addresses, or as NAME.NETWORK.
	isTarget := func(key, name string) bool {
		network, qualified := strings.CutPrefix(from.Name, name+".")
		return from.Name == name || slices.ContainsFunc(g.addrsOf(key), func(a netip.Prefix) bool {
			onNetwork := qualified && from.Relative && slices.Contains(g.networks.Subnets(network), a.Masked())
			return a.Addr().String() == from.Name ||
				onNetwork
		})
	}

	// What is sent to the host's mesh address arrives at the host's own ports.
	if g.Host != nil && isTarget(keyHost, g.Host.Name) {
		for _, a := range g.addrsOf(keyHost) {
			out = append(out, g.portsListeningAt(a.Addr(), from.Port, from.UDP)...)
		}
	}

	// So does what is sent to an import whose server is this host.
	for _, imp := range g.Imported {
		if imp.Port != from.Port || imp.UDP != from.UDP || !isTarget(imp.namespaceKey(), imp.Name) {
			continue
		}

		name, portText, _ := net.SplitHostPort(imp.To) // validated by parseImported
		port, _ := parsePort(portText)
		for _, a := range g.localAddrs(name) {
			out = append(out, g.portsListeningAt(a, port, from.UDP)...)
		}
	}
	return out
}

// localAddrs returns the addresses of this host that the HOST of an import stands for.
func (g portGraph) localAddrs(name string) []netip.Addr {
	a, err := netip.ParseAddr(name)
	switch {
	case strings.EqualFold(name, "localhost") || a.IsUnspecified():
		return []netip.Addr{netip.MustParseAddr("127.0.0.1"), netip.IPv6Loopback()}
	case err == nil && (a.IsLoopback() || slices.Contains(g.hostAddrs, a)):
		return []netip.Addr{a}
	}
	return nil
}

// portsListeningAt returns the published ports that receive what is sent to an address of this host.
func (g portGraph) portsListeningAt(to netip.Addr, port uint16, udp bool) (out []publication) {
	for _, p := range g.Published {
		at, n := splitListen(p.Listen)
		// "0.0.0.0" receives only IPv4, but "::" and a port without an address receive both families.
		anyAddress := at.IsUnspecified() && (at.Is6() || to.Is4())
		wildcard := !at.IsValid() || anyAddress
		if p.UDP == udp && n == port && (wildcard || at == to) {
			out = append(out, p)
		}
	}
	return out
}
