package host

import (
	"net/netip"
	"slices"

	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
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
func (c *Config) withClients(t table, free []dnsListener) table {
	if len(c.Clients.Addrs) == 0 {
		return t
	}
	nets := (&Config{Local: []Local{{Addrs: c.Clients.Addrs}}}).localSet()
	nets.name = setClientNets
	t.sets = append(t.sets, addrSet(setClients, c.Clients.addrs()), nets)

	toClient := []match{oif(Tunnel), pairIn(daddr, saddr, setClientNets)}
	server := dnsListener{Bridge, netip.AddrPortFrom(Gateway, dnsPort)}
	first := c.Clients.dnsRules(slices.Contains(free, server))
	first["from-container"] = []rule{
		newRule("to a client", append(slices.Clip(toClient), pairIn(saddr, daddr, setLocal), accept)...),
	}
	first["from-tunnel"] = []rule{
		newRule("", addrIn(saddr, setClients), goTo("from-client")),
		newRule("to a client", append(slices.Clip(toClient), accept)...),
	}
	// The default subnet, whose members a node admits, contains all other subnets. Other hosts filter their own
	// containers, but nothing filters a client before this host does.
	first["input"] = c.Node.addrRules(func(own netip.Addr, _ netip.Prefix) []rule {
		return []rule{newRule(outsideNetworks,
			iif(Tunnel), addrIs(daddr, own), addrIn(saddr, setClients), pairNotIn(saddr, daddr, setClientNets), drop)}
	})
	for i, ch := range t.chains {
		t.chains[i].rules = slices.Concat(first[ch.name], ch.rules)
	}
	t.chains = append(t.chains, chain{name: "from-client", rules: []rule{
		newRule("", oif(Bridge), pairIn(saddr, daddr, setClientNets), pairIn(daddr, saddr, setLocal), accept),
		newRule("to a client", append(slices.Clip(toClient), pairIn(saddr, daddr, setClientNets), accept)...),
		newRule("", oif(Tunnel), pairIn(saddr, daddr, setClientNets), goTo("to-tunnel")),
		newRule(outsideNetworks, drop),
	}})
	return t
}

func pairNotIn(first, second uint32, set string) match {
	m := pairIn(first, second, set)
	m.exprs[len(m.exprs)-1] = &expr.Lookup{SourceRegister: reg1, SetName: set, Invert: true}
	return m
}

// dnsRules returns, by chain, the rules that let clients query the DNS server. Its address is rewritten statelessly,
// outside conntrack, so that it works whether or not queries are tracked.
func (cs Clients) dnsRules(untracked bool) map[string][]rule {
	rules := map[string][]rule{}
	if !cs.DNS.IsValid() {
		return rules
	}
	add := func(chain string, packet []match, more ...match) {
		rules[chain] = append(rules[chain], newRule("DNS of clients", slices.Concat(packet, more)...))
	}
	for _, proto := range []string{"udp", "tcp"} {
		query := []match{iif(Tunnel), addrIn(saddr, setClients), dport(proto, dnsPort)}
		reply := []match{oif(Tunnel), addrIs(saddr, Gateway), addrIn(daddr, setClients), sport(proto, dnsPort)}
		add("prerouting", query, addrIs(daddr, cs.DNS), rewriteAddr(daddr, Gateway))
		if untracked {
			add("prerouting", query, addrIs(daddr, Gateway), notrack)
			add("answers", reply, notrack)
		}
		add("tunnel-to-host", query, addrIs(daddr, Gateway), accept)
		add("output", reply, accept)
		add("rewrite", reply, rewriteAddr(saddr, cs.DNS))
	}
	return rules
}

// rewriteAddr replaces an IPv4 address of a packet without NAT, and updates the checksums.
func rewriteAddr(offset uint32, a netip.Addr) match {
	return match{[]string{"ip"}, []expr.Any{
		&expr.Immediate{Register: reg1, Data: a.AsSlice()},
		&expr.Payload{
			OperationType:  expr.PayloadWrite,
			SourceRegister: reg1,
			Base:           expr.PayloadBaseNetworkHeader,
			Offset:         offset,
			Len:            4,
			CsumType:       expr.CsumTypeInet,
			CsumOffset:     10,
			CsumFlags:      unix.NFT_PAYLOAD_L4CSUM_PSEUDOHDR,
		},
	}}
}

// withClientRoutes routes the clients' addresses to the tunnel, in place of their blackhole routes. The route is in
// the table of local containers, which DNS replies use too.
func (c *Config) withClientRoutes(rs []route, tunnelUp bool) []route {
	if !tunnelUp {
		return rs
	}
	addrs := c.Clients.addrs()
	rs = slices.DeleteFunc(rs, func(r route) bool { return r.silent && slices.Contains(addrs, r.dst.Addr()) })
	_, mtu := c.tunnelMTU()
	for _, a := range addrs {
		rs = append(rs, route{dst: netip.PrefixFrom(a, 32), dev: Tunnel, link: true, mtu: mtu, table: localTable})
	}
	return rs
}

// servesClients reports whether routes include one to a client.
func servesClients(rs []route) bool {
	return slices.ContainsFunc(rs, func(r route) bool {
		return r.table == localTable && r.dev == Tunnel && r.dst.Addr().Is4()
	})
}

// clientRule returns the policy rule that routes clients' packets to other hosts. In the main table, an exposure or
// an overlapping network of the host would capture them.
func clientRule() netlink.Rule {
	r := *netlink.NewRule()
	r.Family, r.Priority, r.Protocol = netlink.FAMILY_V4, rulePriority+1, routeProtocol
	r.Table, r.IifName = meshTable, Tunnel
	return r
}
