package host

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"

	"weft/host/internal/nft"
	"weft/internal/prefixes"
)

// Clients describes the WireGuard clients for which this host is the gateway. They are peers of the tunnel interface,
// which accepts only their own addresses from them. The firewall confines them to their subnets, like containers.
// Without clients, none of the rules and routes in this file exist.
type Clients struct {
	Addrs []netip.Prefix // each with its subnet's length; they override the same addresses in Config.InactiveAddrs
	// DNS is the mesh address at which clients query the DNS server, because not every platform routes the link-local
	// BridgeAddr through a tunnel. If it is invalid, they cannot query it.
	DNS netip.Addr
	// Expires holds the time from which the kernel drops all packets from and to an address, if there is one.
	Expires map[netip.Addr]time.Time
}

const (
	setClients    = "clients"    // addresses of clients
	setClientNets = "clientnets" // (client address, its subnet)
	dnsPort       = 53
)

// These match packets by the address of a client of this host.
var (
	fromClient = nft.AddrIn(nft.Saddr, setClients)
	toClient   = nft.AddrIn(nft.Daddr, setClients)

	clientMaySend    = nft.PairIn(nft.Saddr, nft.Daddr, setClientNets) // from one, to an address in its subnet
	clientMayReceive = nft.PairIn(nft.Daddr, nft.Saddr, setClientNets) // to one, from an address in its subnet
)

// Reasons for dropping a packet.
const (
	outsideNetworks = "client outside its networks"
	clientExpired   = "client expired"
)

// withClients returns table, which is weft's inet table, with the sets and rules for the WireGuard clients added. A
// client may exchange packets with the containers and clients in its subnets, and query the DNS server. The DNS traffic
// of the listeners in untracked bypasses conntrack.
func (c *Config) withClients(table nft.Table, untracked []dnsListener) nft.Table {
	if len(c.Clients.Addrs) == 0 {
		return table
	}

	table.Sets = append(table.Sets, nft.AddrSet(setClients, prefixes.Addrs(c.Clients.Addrs)), c.Clients.subnetSet())

	// The existing chains would reject a client's address, because no container has it, so these rules come first.
	server := dnsListener{Bridge, netip.AddrPortFrom(BridgeAddr, dnsPort)}
	prependRules(table.Chains, c.Clients.dnsRules(slices.Contains(untracked, server)))
	prependRules(table.Chains, c.clientEntryRules())

	// A client's packet may go to a local container, another client or another host, in the order of these rules. Each
	// end that is attached to this host must have the other in its subnet. A remote end is checked by its own host.
	table.Chains = append(table.Chains, nft.Chain{
		Name: "from-client",
		Rules: []nft.Rule{
			nft.NewRule("", nft.Oif(Bridge), clientMaySend, localMayReceive, nft.Accept),
			nft.NewRule("to a client", nft.Oif(Tunnel), clientMayReceive, clientMaySend, nft.Accept),
			nft.NewRule("", nft.Oif(Tunnel), clientMaySend, nft.GoTo("to-tunnel")),
			nft.NewRule(outsideNetworks, nft.Drop),
		},
	})
	table.Chains = append(table.Chains, c.Clients.expiryChains()...)
	return table
}

// subnetSet pairs each client's address with its subnet. It is the set that a container with those addresses would get.
func (cs Clients) subnetSet() nft.Set {
	asContainer := Config{Containers: []Container{{Addrs: cs.Addrs}}}
	set := asContainer.localSet()
	set.Name = setClientNets
	return set
}

// clientEntryRules returns, by chain, the rules that pick out the packets of clients. Those use the tunnel, like the
// packets of other hosts.
func (c *Config) clientEntryRules() map[string][]nft.Rule {
	rules := map[string][]nft.Rule{
		"from-container": {nft.NewRule("to a client", nft.Oif(Tunnel), clientMayReceive, localMaySend, nft.Accept)},
		"from-tunnel": {
			nft.NewRule("", fromClient, nft.GoTo("from-client")),
			nft.NewRule("to a client", nft.Oif(Tunnel), clientMayReceive, nft.Accept),
		},
	}

	// A node accepts packets for its own mesh address from its whole subnet, say a /12. A client in a /24 within that
	// must not reach it, unless the /24 contains the node's address.
	if c.Node.Addr.IsValid() {
		rules["mesh-to-host"] = []nft.Rule{nft.NewRule(outsideNetworks,
			nft.Iif(Tunnel), nft.AddrIs(nft.Daddr, c.Node.Addr.Addr()), fromClient,
			pairNotIn(nft.Saddr, nft.Daddr, setClientNets), nft.Drop)}
	}
	return rules
}

// expiryChains returns the chains that cut off expired clients, even while no router runs to remove them. They see
// a client's packets before any other chain of weft, and those to a client after any NAT has restored its address.
func (cs Clients) expiryChains() []nft.Chain {
	var drops []nft.Rule
	for _, a := range prefixes.Addrs(cs.Addrs) {
		if expires, ok := cs.Expires[a]; ok {
			drops = append(drops,
				nft.NewRule(clientExpired, nft.AddrIs(nft.Saddr, a), notBefore(expires), nft.Drop),
				nft.NewRule(clientExpired, nft.AddrIs(nft.Daddr, a), notBefore(expires), nft.Drop))
		}
	}
	if len(drops) == 0 {
		return nil
	}

	// Only the packets of clients pay for the list.
	const list = "client-expiry"
	from := nft.NewRule("", fromClient, nft.Iif(Tunnel), nft.GoTo(list))
	to := nft.NewRule("", toClient, nft.Oif(Tunnel), nft.GoTo(list))
	beforeRaw := *nftables.ChainPriorityRaw - 1
	return []nft.Chain{
		{Name: "expiry-in", Hook: nftables.ChainHookPrerouting, Priority: beforeRaw, Rules: []nft.Rule{from}},
		{Name: "expiry-out", Hook: nftables.ChainHookPostrouting, Priority: beforeFilter, Rules: []nft.Rule{to}},
		{Name: list, Rules: drops},
	}
}

// notBefore matches from the second of t on, by the wall clock. Unlike the timeout of a set element, that also counts
// the time for which the host is suspended.
func notBefore(t time.Time) nft.Match {
	const metaTime = 30 // NFT_META_TIME_NS, since Linux 5.4
	return nft.MatchOf(
		nft.Meta(metaTime, nft.Reg1),
		// The kernel compares bytes, so the most significant one must come first.
		&expr.Byteorder{SourceRegister: nft.Reg1, DestRegister: nft.Reg1, Op: expr.ByteorderHton, Len: 8, Size: 8},
		compareReg1(expr.CmpOpGte, binary.BigEndian.AppendUint64(nil, uint64(t.Unix())*uint64(time.Second))))
}

// pairNotIn is the opposite of nft.PairIn.
func pairNotIn(first, second uint32, set string) nft.Match {
	m := nft.PairIn(first, second, set)
	m.Exprs[len(m.Exprs)-1] = nft.NotInSet(set)
	return m
}

// dnsRules returns, by chain, the rules that let clients query the DNS server at cs.DNS. That address is rewritten to
// BridgeAddr statelessly, outside conntrack, so that it works whether or not queries are tracked.
func (cs Clients) dnsRules(untracked bool) map[string][]nft.Rule {
	rules := map[string][]nft.Rule{}
	if !cs.DNS.IsValid() {
		return rules
	}

	add := func(chain string, packet []nft.Match, more ...nft.Match) {
		rules[chain] = append(rules[chain], nft.NewRule("DNS of clients", slices.Concat(packet, more)...))
	}
	for _, proto := range []string{"udp", "tcp"} {
		query := []nft.Match{nft.Dport(proto, dnsPort), nft.Iif(Tunnel), fromClient}
		reply := []nft.Match{nft.Sport(proto, dnsPort), fromBridgeAddr, nft.Oif(Tunnel),
			toClient}

		// The rules follow a query on its way in, and its reply on the way out, where the rewrite is undone last.
		add("prerouting", query, nft.AddrIs(nft.Daddr, cs.DNS), rewriteAddr(nft.Daddr, BridgeAddr))
		if untracked {
			add("prerouting", query, toBridgeAddr, nft.NoTrack)
			add(chainRawOutput, reply, nft.NoTrack)
		}
		add("tunnel-to-host", query, toBridgeAddr, nft.Accept)
		add("output", reply, nft.Accept)
		add("rewrite", reply, rewriteAddr(nft.Saddr, cs.DNS))
	}
	return rules
}

// rewriteAddr replaces an IPv4 address of a packet without NAT, and updates the checksums.
func rewriteAddr(offset uint32, a netip.Addr) nft.Match {
	return nft.MatchFor("ip", nft.Constant(a.AsSlice()), nft.SetAddr(offset))
}

// withClientRoutes routes the clients' addresses to the tunnel, in place of their blackhole routes. The route is in
// the table of local containers, which DNS replies use too.
func (c *Config) withClientRoutes(routes []route, tunnelUp bool) []route {
	if !tunnelUp {
		return routes
	}

	addrs := prefixes.Addrs(c.Clients.Addrs)
	routes = slices.DeleteFunc(routes, func(r route) bool {
		return r.blackhole && slices.Contains(addrs, r.dst.Addr())
	})
	_, mtu := c.tunnelMTU()
	for _, a := range addrs {
		routes = append(routes,
			route{dst: netip.PrefixFrom(a, 32), dev: Tunnel, linkScope: true, mtu: mtu, table: localTable})
	}
	return routes
}

// servesClients reports whether routes include one to a client.
func servesClients(routes []route) bool {
	return slices.ContainsFunc(routes, func(r route) bool {
		return r.table == localTable && r.dev == Tunnel && r.dst.Addr().Is4()
	})
}

// clientIPRule returns the policy rule that routes clients' packets to other hosts. In the main table, an exposure or
// an overlapping network of the host would capture them.
func clientIPRule() netlink.Rule {
	r := *netlink.NewRule()
	r.Family, r.Priority, r.Protocol = netlink.FAMILY_V4, rulePriority+1, routeProtocol
	r.Table, r.IifName = meshTable, Tunnel
	return r
}
