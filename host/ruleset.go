package host

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// Names of sets.
const (
	setLocal   = "local"   // (container address, its subnet)
	setMesh    = "mesh"    // covered prefixes
	setOwn     = "own"     // networks of the host inside these
	setPart    = "part"    // this host's part of these
	setSenders = "senders" // (port, MAC, address) of each container
	mapSubnets = "subnets" // the mark of its subnet, by container address
	setPortNet = "portnet" // (port, mark of a subnet)
)

// beforeFilter is just ahead of other programs' filter chains, so that they never see or log what weft drops.
const beforeFilter = -10

// afterFilters follows other programs' filter and NAT chains at the output hook, so that they see packets unchanged.
const afterFilters = 300

// localTables are the sets that say which containers there are.
func (c *Config) localTables() []table {
	inet := append(c.accessSets(), c.localSet(), addrSet(setTracked, c.Tracked))
	return []table{
		table{family: nftables.TableFamilyINet, sets: inet}.dualStack(c.IPv6),
		{family: nftables.TableFamilyBridge, sets: c.bridgeSets()},
	}
}

func (c *Config) bridgeSets() []set {
	return append([]set{c.senderSet(), c.subnetMap(), c.portNetSet()}, c.ipv6Senders()...)
}

// inetTable filters routed packets and the host's own. DNS traffic of the listeners in free bypasses conntrack.
func (c *Config) inetTable(free []dnsListener) table {
	t := table{
		family: nftables.TableFamilyINet,
		sets: slices.Concat([]set{
			c.localSet(),
			prefixSet(setMesh, c.Covered),
			prefixSet(setOwn, c.own),
			prefixSet(setPart, c.Part),
		}, c.trackedSets(), c.accessSets()),
	}
	prerouting, answers := c.notrackRules(), []rule(nil)
	// Peers send gossip to a port that another program, such as Docker Swarm, may be using here. The port is
	// rewritten statelessly in both directions, before conntrack. NAT would fail: two hosts that use it as both
	// source and destination port create two flows with the same reply tuple, and conntrack drops one.
	var gossip []rule
	for _, proto := range []string{"udp", "tcp"} {
		prerouting = append(
			prerouting,
			newRule("gossip",
				iif(Tunnel), addrIs(daddr6, c.Control), dport(proto, c.GossipAs), setDport(proto, c.GossipPort)),
		)
		gossip = append(
			gossip,
			newRule("gossip",
				oif(Tunnel), addrIs(saddr6, c.Control), sport(proto, c.GossipPort), setSport(proto, c.GossipAs)),
		)
	}
	for _, d := range free {
		for _, proto := range []string{"udp", "tcp"} {
			prerouting = append(prerouting,
				newRule("", iif(d.link), addrIs(daddr, d.addr.Addr()), dport(proto, int(d.addr.Port())), notrack))
			answers = append(answers,
				newRule("", oif(d.link), addrIs(saddr, d.addr.Addr()), sport(proto, int(d.addr.Port())), notrack))
		}
	}
	t.chains = slices.Concat([]chain{
		{
			name:     "prerouting",
			hook:     nftables.ChainHookPrerouting,
			priority: *nftables.ChainPriorityRaw,
			rules:    prerouting,
		},
		{name: "answers", hook: nftables.ChainHookOutput, priority: *nftables.ChainPriorityRaw, rules: answers},
		// Not at postrouting, where every forwarded packet would traverse it.
		{name: "rewrite", hook: nftables.ChainHookOutput, priority: afterFilters, rules: gossip},
	}, c.forwardChains(), c.Access.chains(), c.hostChains(), c.exposedErrors(), c.Node.chains())
	return c.withIPv6(t)
}

// Packets from outside that claim to be of the mesh, and the reverse.
const fromMesh, toMesh = "mesh address from outside", "mesh address to outside"

// forwardChains returns the chains that filter forwarded packets. Every packet between containers pays for each
// match before its verdict, so the common cases come first, and no lookup is repeated.
func (c *Config) forwardChains() []chain {
	node := c.Node.forward()
	return []chain{
		{name: "forward", hook: nftables.ChainHookForward, priority: beforeFilter, rules: slices.Concat(node, []rule{
			newRule("", iif(Bridge), goTo("from-container")),
			newRule("", iif(Tunnel), goTo("from-tunnel")),
			newRule("not from the mesh", oif(Bridge), drop),
			newRule("not from the mesh", oif(Tunnel), drop),
		}, c.exposedForward(), []rule{
			// Non-mesh traffic may still use host networks that overlap the mesh.
			newRule(fromMesh, addrIn(saddr, setMesh), addrNotIn(saddr, setOwn), drop),
			newRule(toMesh, addrIn(daddr, setMesh), addrNotIn(daddr, setOwn), drop),
			newRule(fromMesh, addr6In(saddr6, c.ControlPrefix), drop),
			newRule(toMesh, addr6In(daddr6, c.ControlPrefix), drop),
		})},
		{name: "from-container", rules: slices.Concat([]rule{
			newRule("", oif(Bridge), pairIn(saddr, daddr, setLocal), pairIn(daddr, saddr, setLocal), accept),
			newRule("", oif(Tunnel), pairIn(saddr, daddr, setLocal), goTo("to-tunnel")),
			// With br_netfilter, bridged frames pass here too. Table bridge has already filtered them.
			newRule("bridged multicast", oif(Bridge), notForUs(), accept),
		}, c.refuseUnserved(), []rule{
			newRule("other subnet, spoofed or to outside", drop),
		})},
		{name: "to-tunnel", rules: []rule{
			newRule("no container has it", addrIn(daddr, setPart), refuse),
			newRule("", clampMSS()),
			newRule("", accept),
		}},
		{name: "from-tunnel", rules: slices.Concat([]rule{
			newRule("", oif(Bridge), pairIn(daddr, saddr, setLocal), accept),
		}, c.Node.fromTunnel(), []rule{
			newRule("no container has it", oif(Tunnel), addrIn(daddr, setPart), refuse),
			newRule("not for a container here", drop),
		})},
	}
}

// hostChains returns the chains that filter the host's input and output.
func (c *Config) hostChains() []chain {
	return []chain{
		{name: "input", hook: nftables.ChainHookInput, priority: beforeFilter, rules: slices.Concat([]rule{
			newRule("relays are known by their tunnels",
				iif("lo"), addrIs(daddr6, c.Control), dport("udp", c.RelayPort), drop),
			newRule("multicast comes by tunnels",
				iif("lo"), addrIs(daddr6, c.Control), dport("udp", c.MulticastPort), drop),
			newRule("", iif("lo"), accept),
		}, c.Node.input(), []rule{
			newRule("", iif(Bridge), goTo("container-to-host")),
			newRule("", iif(Tunnel), goTo("tunnel-to-host")),
		}, c.exposedInput(), c.dnsFromBridges(), []rule{
			newRule("only for containers", addrIs(daddr, Gateway), drop),
			newRule("the host asked", established(), accept), // subject to the host's own routes
			newRule(fromMesh, addrIn(saddr, setMesh), addrNotIn(saddr, setOwn), drop),
			newRule(fromMesh, addr6In(saddr6, c.ControlPrefix), drop),
			newRule(toMesh, addr6In(daddr6, c.ControlPrefix), drop),
		})},
		{name: "container-to-host", rules: c.containerToHost()},
		{name: "tunnel-to-host", rules: []rule{
			newRule("", addr6In(saddr6, c.ControlPrefix), addrIs(daddr6, c.Control), established(), accept),
			c.acceptControl("gossip", "udp", c.GossipPort),
			c.acceptControl("gossip", "tcp", c.GossipPort),
			c.acceptControl("relay", "udp", c.RelayPort),
			c.acceptControl("multicast", "udp", c.MulticastPort),
			c.acceptControl("join", "tcp", c.JoinPort),
			newRule("", addr6In(saddr6, c.ControlPrefix), addrIs(daddr6, c.Control), icmp6Is(echoRequest6), accept),
			newRule("no other service of the host", drop),
		}},
		{name: "output", hook: nftables.ChainHookOutput, priority: beforeFilter, rules: slices.Concat([]rule{
			newRule("", oif("lo"), accept),
		}, c.nodeOutput(), []rule{
			newRule("", oif(Bridge), goTo("host-to-container")),
			newRule("a tunnel in itself", oif(Tunnel), dport("udp", c.ListenPort), drop),
			// Peers hold this host accountable for traffic from its control address.
			newRule("only the router", oif(Tunnel), notRoot(), drop),
			newRule("", oif(Tunnel), addrIs(saddr6, c.Control), addr6In(daddr6, c.ControlPrefix), accept),
			// Peers accept packets from this host only if the source is in its part of the range.
			newRule("no container has it",
				oif(Tunnel), addrIn(daddr, setMesh), icmpIs(unreachable), fromQuoted(), accept),
			newRule("the host is not in the mesh", oif(Tunnel), drop),
			// A container accepts its mesh address on any interface, and any user can bind a socket to one of
			// Docker's bridges, which bypasses the routes.
			newRule(toMesh, oifKind("bridge"), pairIn(daddr, daddr, setLocal), addrNotIn(daddr, setOwn), drop),
			newRule(fromMesh, addr6In(saddr6, c.ControlPrefix), drop),
			newRule(toMesh, addr6In(daddr6, c.ControlPrefix), drop),
		})},
		{name: "host-to-container", rules: append(c.catalogOutput(), c.hostToContainer()...)},
	}
}

// oifKind is like iifKind, for NFT_META_OIFKIND.
func oifKind(kind string) match { return metaIs(expr.MetaKey(27), ifname(kind)...) }

// acceptControl accepts traffic from mesh members to a port of the control address.
func (c *Config) acceptControl(comment, proto string, port int) rule {
	return newRule(comment, addr6In(saddr6, c.ControlPrefix), addrIs(daddr6, c.Control), dport(proto, port), accept)
}

// hostToContainer allows DNS and ping replies, and ICMP errors from the next hop. It drops connections that the
// host's processes initiate, since any local user could otherwise reach every container.
func (c *Config) hostToContainer() []rule {
	rs := []rule{
		newRule("", addrIs(saddr, Gateway), established(), accept),
		newRule("", addrIs(saddr, Gateway), icmpIs(unreachable), accept),
		newRule("", addrIs(saddr, Gateway), icmpIs(timeExceeded), accept),
	}
	for _, d := range sortedDNS(c.DNS) {
		a := d.Addr()
		if !a.Is4() {
			continue
		}
		if a != Gateway {
			rs = append(rs, newRule("", addrIs(saddr, a), established(), accept))
		}
		if (dnsListener{addr: d}).reserved() { // its replies may be untracked
			rs = append(rs,
				newRule("DNS", addrIs(saddr, a), sport("udp", int(d.Port())), accept),
				newRule("DNS", addrIs(saddr, a), sport("tcp", int(d.Port())), accept))
		}
	}
	rs = append(rs, c.acceptResets()...)
	return append(rs, newRule("the host is not in the mesh", drop))
}

// dnsFromBridges lets containers query the DNS server over Docker's bridge networks, whether or not they are
// attached. The server itself refuses clients that are not on this host.
func (c *Config) dnsFromBridges() (rs []rule) {
	for _, d := range sortedDNS(c.DNS) {
		if d.Addr() == Gateway {
			rs = append(rs,
				newRule("DNS", iifKind("bridge"), addrIs(daddr, Gateway), dport("udp", int(d.Port())), accept),
				newRule("DNS", iifKind("bridge"), addrIs(daddr, Gateway), dport("tcp", int(d.Port())), accept))
		}
	}
	return rs
}

func (c *Config) containerToHost() []rule {
	rs := append([]rule{newRule("", established(), accept)}, c.catalogInput()...)
	for _, d := range sortedDNS(c.DNS) {
		rs = append(rs,
			newRule("DNS", addrIs(addrOffset(d.Addr()), d.Addr()), dport("udp", int(d.Port())), accept),
			newRule("DNS", addrIs(addrOffset(d.Addr()), d.Addr()), dport("tcp", int(d.Port())), accept))
	}
	return append(rs,
		newRule("", addrIs(daddr, Gateway), icmpIs(echoRequest), accept),
		newRule("no other service of the host", drop))
}

func addrOffset(a netip.Addr) uint32 {
	if a.Is6() {
		return daddr6
	}
	return daddr
}

func sortedDNS(ds []netip.AddrPort) []netip.AddrPort {
	out := make([]netip.AddrPort, len(ds))
	for i, d := range ds {
		out[i] = netip.AddrPortFrom(d.Addr().Unmap(), d.Port())
	}
	slices.SortFunc(out, netip.AddrPort.Compare)
	return slices.Compact(out)
}

// bridgeTable filters the frames of container ports. It matches ports by name prefix, because matching the
// bridge's name needs a kernel module that may be missing.
func (c *Config) bridgeTable() table {
	prerouting := slices.Concat(c.unicastOnArrival(), []rule{
		newRule("", iifPrefix(vethPrefix), senderIn("ip", setSenders), accept),
		newRule("", iifPrefix(vethPrefix), senderIn("arp", setSenders), accept),
	}, c.acceptIPv6Senders(), []rule{
		newRule("spoofed, or neither ARP nor IPv4", iifPrefix(vethPrefix), drop),
	})
	return table{
		family: nftables.TableFamilyBridge,
		sets:   c.bridgeSets(),
		chains: []chain{
			{name: "prerouting", hook: nftables.ChainHookPrerouting, priority: -300, rules: prerouting},
			{name: "forward", hook: nftables.ChainHookForward, priority: -200, rules: []rule{
				newRule("", iifPrefix(vethPrefix), goTo("between-ports")),
				newRule("", oifPrefix(vethPrefix), goTo("between-ports")),
			}},
			{name: "between-ports", rules: append(c.unicastBetweenPorts(),
				newRule("", markFrom(mapSubnets)),
				newRule("multicast in the subnet", receiverIn(setPortNet), unmark, accept),
				newRule("ARP, or other subnet", drop),
			)},
		},
	}
}
