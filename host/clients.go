package host

import (
	"net/netip"
	"slices"

	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

// Clients describes the WireGuard clients for which this host is the gateway. They are peers of the tunnel interface,
// which accepts only their own addresses from them. The firewall confines them to their subnets, like containers.
// Without clients, none of the rules and routes in this file exist.
type Clients struct {
	Addrs []netip.Prefix // each with its subnet's length; they override the same addresses in Config.Kept
	// DNS is the mesh address at which clients query the DNS server, because not every platform routes the link-local
	// Gateway through a tunnel. If it is invalid, they cannot query it.
	DNS netip.Addr
}

const (
	setClients    = "clients"    // addresses of clients
	setClientNets = "clientnets" // (client address, its subnet)
	dnsPort       = 53
)

const outsideNetworks = "client outside its networks"

func (cs Clients) addrs() (out []netip.Addr) {
	for _, p := range cs.Addrs {
		out = append(out, p.Addr())
	}
	return out
}

// withClients adds the clients' sets and rules to table inet. free is as for inetTable.
func (c *Config) withClients(table nft.Table, free []dnsListener) nft.Table {
	if len(c.Clients.Addrs) == 0 {
		return table
	}

	nets := (&Config{Local: []Local{{Addrs: c.Clients.Addrs}}}).localSet()
	nets.Name = setClientNets
	table.Sets = append(table.Sets, nft.AddrSet(setClients, c.Clients.addrs()), nets)

	toClient := []nft.Match{nft.Oif(Tunnel), nft.PairIn(nft.Daddr, nft.Saddr, setClientNets)}
	server := dnsListener{Bridge, netip.AddrPortFrom(Gateway, dnsPort)}
	first := c.Clients.dnsRules(slices.Contains(free, server))
	first["from-container"] = []nft.Rule{
		nft.NewRule("to a client",
			append(slices.Clip(toClient), nft.PairIn(nft.Saddr, nft.Daddr, setLocal), nft.Accept)...),
	}
	first["from-tunnel"] = []nft.Rule{
		nft.NewRule("", nft.AddrIn(nft.Saddr, setClients), nft.GoTo("from-client")),
		nft.NewRule("to a client", append(slices.Clip(toClient), nft.Accept)...),
	}

	// The default subnet, whose members a node admits, contains all other subnets. Other hosts filter their own
	// containers, but nothing filters a client before this host does.
	first["mesh-to-host"] = c.Node.ifAddrValid(func(own netip.Addr, _ netip.Prefix) []nft.Rule {
		return []nft.Rule{nft.NewRule(outsideNetworks,
			nft.Iif(Tunnel), nft.AddrIs(nft.Daddr, own), nft.AddrIn(nft.Saddr, setClients), pairNotIn(nft.Saddr,
				nft.Daddr, setClientNets), nft.Drop)}
	})

	for i, ch := range table.Chains {
		table.Chains[i].Rules = slices.Concat(first[ch.Name], ch.Rules)
	}
	table.Chains = append(table.Chains, nft.Chain{
		Name: "from-client",
		Rules: []nft.Rule{
			nft.NewRule("", nft.Oif(Bridge), nft.PairIn(nft.Saddr, nft.Daddr, setClientNets),
				nft.PairIn(nft.Daddr, nft.Saddr, setLocal), nft.Accept),
			nft.NewRule("to a client",
				append(slices.Clip(toClient), nft.PairIn(nft.Saddr, nft.Daddr, setClientNets), nft.Accept)...),
			nft.NewRule("", nft.Oif(Tunnel), nft.PairIn(nft.Saddr, nft.Daddr, setClientNets), nft.GoTo("to-tunnel")),
			nft.NewRule(outsideNetworks, nft.Drop),
		},
	})
	return table
}

func pairNotIn(first, second uint32, set string) nft.Match {
	m := nft.PairIn(first, second, set)
	m.Exprs[len(m.Exprs)-1] = &expr.Lookup{SourceRegister: nft.Reg1, SetName: set, Invert: true}
	return m
}

// dnsRules returns, by chain, the rules that let clients query the DNS server. Its address is rewritten statelessly,
// outside conntrack, so that it works whether or not queries are tracked.
func (cs Clients) dnsRules(untracked bool) map[string][]nft.Rule {
	rules := map[string][]nft.Rule{}
	if !cs.DNS.IsValid() {
		return rules
	}

	add := func(chain string, packet []nft.Match, more ...nft.Match) {
		rules[chain] = append(rules[chain], nft.NewRule("DNS of clients", slices.Concat(packet, more)...))
	}
	for _, proto := range []string{"udp", "tcp"} {
		query := []nft.Match{nft.Dport(proto, dnsPort), nft.Iif(Tunnel), nft.AddrIn(nft.Saddr, setClients)}
		reply := []nft.Match{nft.Sport(proto, dnsPort), nft.AddrIs(nft.Saddr, Gateway), nft.Oif(Tunnel),
			nft.AddrIn(nft.Daddr, setClients)}

		add("prerouting", query, nft.AddrIs(nft.Daddr, cs.DNS), rewriteAddr(nft.Daddr, Gateway))
		if untracked {
			add("prerouting", query, nft.AddrIs(nft.Daddr, Gateway), nft.NoTrack)
			add("answers", reply, nft.NoTrack)
		}
		add("tunnel-to-host", query, nft.AddrIs(nft.Daddr, Gateway), nft.Accept)
		add("output", reply, nft.Accept)
		add("rewrite", reply, rewriteAddr(nft.Saddr, cs.DNS))
	}
	return rules
}

// rewriteAddr replaces an IPv4 address of a packet without NAT, and updates the checksums.
func rewriteAddr(offset uint32, a netip.Addr) nft.Match {
	return nft.Match{
		Needs: []string{"ip"},
		Exprs: []expr.Any{
			&expr.Immediate{Register: nft.Reg1, Data: a.AsSlice()},
			&expr.Payload{
				OperationType:  expr.PayloadWrite,
				SourceRegister: nft.Reg1,
				Base:           expr.PayloadBaseNetworkHeader,
				Offset:         offset,
				Len:            4,
				CsumType:       expr.CsumTypeInet,
				CsumOffset:     10,
				CsumFlags:      unix.NFT_PAYLOAD_L4CSUM_PSEUDOHDR,
			},
		},
	}
}

// withClientRoutes routes the clients' addresses to the tunnel, in place of their blackhole routes. The route is in
// the table of local containers, which DNS replies use too.
func (c *Config) withClientRoutes(routes []route, tunnelUp bool) []route {
	if !tunnelUp {
		return routes
	}

	addrs := c.Clients.addrs()
	routes = slices.DeleteFunc(routes, func(r route) bool { return r.blackhole && slices.Contains(addrs, r.dst.Addr()) })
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
