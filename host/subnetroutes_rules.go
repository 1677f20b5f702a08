package host

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

const (
	setRouted   = "routed"   // the prefixes of all routes
	setExported = "exported" // those of the exported ones
	setExits    = "exits"    // the interfaces that lead to them
)

// sourceSets holds one set for each distinct Route.Sources.
type sourceSets [][]netip.Prefix

// name returns the name of the set with these sources, and adds it if necessary.
func (s *sourceSets) name(sources []netip.Prefix) string {
	i := slices.IndexFunc(*s, func(have []netip.Prefix) bool { return slices.Equal(have, sources) })
	if i < 0 {
		i, *s = len(*s), append(*s, sources)
	}
	return fmt.Sprint("route-sources-", i)
}

// withRoutes adds the sets and rules of c.Routes to table inet. Their packets have one end outside the mesh, so
// conntrack sees them on both hosts.
func (c *Config) withRoutes(t table) table {
	if len(c.Routes.Accepted)+len(c.Routes.Exported) == 0 {
		return t
	}
	var sources sourceSets
	to, from := c.routeRules(&sources)
	t.sets = append(t.sets, prefixSet(setRouted, c.Routes.prefixes()))
	for _, ps := range sources {
		t.sets = append(t.sets, prefixSet(sources.name(ps), ps))
	}
	first := map[string][]rule{"forward": {
		newRule("", addrIn(daddr, setRouted), jump("to-route")),
		newRule("", addrIn(saddr, setRouted), isReply(), jump("from-route")),
	}}
	t.chains = append(t.chains, chain{name: "to-route", rules: to}, chain{name: "from-route", rules: from})
	if len(c.Routes.Accepted) > 0 {
		t.chains = append(t.chains, c.viaGateway())
		first["node-nat"] = []rule{
			newRule("the gateway checks the source", iif(Bridge), oif(Tunnel), addrIn(daddr, setRouted), accept),
		}
	}
	if len(c.Routes.Exported) > 0 {
		t.sets = append(t.sets, prefixSet(setExported, prefixesOf(c.Routes.Exported)), c.exits.set())
		t.chains = append(t.chains, c.exportChains()...)
		// Before DNAT, which would lead to the ports that Docker publishes there.
		first["prerouting"] = []rule{
			newRule("no other service of the host", iif(Tunnel), addrIn(daddr, setExported), notRoutable(), drop),
		}
		for _, name := range c.exits.opened {
			first["forward"] = append(first["forward"],
				newRule("", iif(name), notOif(name), match{needs: []string{"ip"}}, jump("from-opened")))
		}
	}
	for i, ch := range t.chains {
		t.chains[i].rules = slices.Concat(first[ch.name], ch.rules)
	}
	return t
}

// routeRules returns the rules for packets to the routes' prefixes, and for the replies. What they do not decide
// returns to the forward chain, which drops it unless a node's rules allow it.
func (c *Config) routeRules(sources *sourceSets) (to, from []rule) {
	to = []rule{newRule("", notIif(Bridge), notIif(Tunnel), back)}
	from = []rule{newRule("", notOif(Bridge), notOif(Tunnel), back)}
	for _, r := range c.Routes.Exported {
		set := sources.name(r.Sources)
		to = append(to, newRule("", addrWithin(daddr, r.Prefix), addrIn(saddr, set),
			linkIn(expr.MetaKeyOIFNAME, setExits), goTo("masqueraded")))
		from = append(from, newRule("", addrWithin(saddr, r.Prefix), addrIn(daddr, set),
			linkIn(expr.MetaKeyIIFNAME, setExits), goTo("masqueraded")))
	}
	longestFirst := func(a, b Route) int { return cmp.Compare(b.Prefix.Bits(), a.Prefix.Bits()) }
	for _, r := range slices.SortedStableFunc(slices.Values(c.Routes.Accepted), longestFirst) {
		set := sources.name(r.Sources)
		to = append(to,
			newRule("", addrWithin(daddr, r.Prefix), addrIn(saddr, set), goTo("via-gateway")),
			newRule("no gateway for this network", addrWithin(daddr, r.Prefix), refuse))
		from = append(from,
			newRule("", addrWithin(saddr, r.Prefix), addrIn(daddr, set), iif(Tunnel), accept),
			newRule("", addrWithin(saddr, r.Prefix), back))
	}
	return to, from
}

// viaGateway returns the chain that lets this host's containers and clients, but no other host, use accepted routes.
func (c *Config) viaGateway() chain {
	rules := []rule{newRule("", oif(Tunnel), iif(Bridge), goTo("to-tunnel"))}
	if len(c.Clients.Addrs) > 0 {
		rules = append(rules, newRule("", oif(Tunnel), addrIn(saddr, setClients), goTo("to-tunnel")))
	}
	return chain{name: "via-gateway", rules: append(rules, newRule("other subnet, spoofed or to outside", drop))}
}

// exportChains returns the chains that only a gateway has.
//
// In the main table, an exposure or an overlapping network of the host would capture the replies, and fail the reverse
// path check of the requests. So both get the mark that selects the containers' tables.
func (c *Config) exportChains() []chain {
	mark := match{nil, []expr.Any{
		&expr.Immediate{Register: reg1, Data: binary.NativeEndian.AppendUint32(nil, errorMark)}, setMark,
	}}
	reply := []match{linkIn(expr.MetaKeyIIFNAME, setExits), addrIn(daddr, setMesh), isReply()}
	var marks []rule
	for _, p := range prefixesOf(c.Routes.Exported) { // nft(8) cannot load a set lookup of the quoted address
		quotes := addrWithin(daddr, p)
		quotes.exprs[0] = payload(expr.PayloadBaseTransportHeader, 8+daddr, 4, reg1)
		marks = append(marks, newRule("other hosts accept only sources in the prefix",
			slices.Concat([]match{icmpIs(unreachable), quotes}, reply, []match{fromQuoted()})...))
	}
	marks = append(marks, newRule("", append(reply, addrIn(saddr, setExported), mark)...))
	var nat []rule
	for _, link := range []string{Bridge, Tunnel} {
		marks = append(marks, newRule("", iif(link), addrIn(daddr, setExported), mark))
		nat = append(nat,
			newRule("", iif(link), addrIn(daddr, setExported), linkIn(expr.MetaKeyOIFNAME, setExits), masquerade))
	}
	return []chain{
		{
			name:     "export-marks",
			hook:     nftables.ChainHookPrerouting,
			priority: *nftables.ChainPriorityNATDest + 10, // replies have their mesh address again
			rules:    marks,
		},
		{name: "masqueraded", rules: []rule{
			newRule("invalid, so not masqueraded", ctState(expr.CtStateBitINVALID|expr.CtStateBitUNTRACKED), drop),
			newRule("", clampMSS()),
			newRule("", unmark, accept),
		}},
		{
			name:     "export-nat",
			nat:      true,
			hook:     nftables.ChainHookPostrouting,
			priority: *nftables.ChainPriorityNATSource + beforeFilter,
			rules:    nat,
		},
		// Docker may enable forwarding while no router runs, and its containers must not lose their traffic then.
		{name: "from-opened", rules: []rule{
			newRule("", established(), back),
			newRule("", translated(), back),
			newRule("", oifPrefix(namePrefix), back),
			newRule("the host is not a router", drop),
		}},
	}
}

// linkIn looks up the name of the incoming or outgoing interface.
func linkIn(key expr.MetaKey, set string) match {
	return match{nil, []expr.Any{meta(key, reg1), lookup(set)}}
}

// notRoutable matches destinations that are not other machines: the host's own and broadcast addresses.
func notRoutable() match {
	return match{nil, []expr.Any{
		&expr.Fib{Register: reg1, FlagDADDR: true, ResultADDRTYPE: true},
		notEqual(binary.NativeEndian.AppendUint32(nil, unix.RTN_UNICAST)...),
	}}
}
