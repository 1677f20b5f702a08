package host

import (
	"slices"

	"github.com/google/nftables/expr"

	"weft/host/internal/nft"
)

// withErrorFilter returns table, which is weft's inet table, with the chains that keep ICMP errors about mesh traffic
// from leaving unencrypted. Such an error quotes the packet's payload. The kernel routes it like the host's own
// traffic, and so into any other network that overlaps the sender's address. The machines of that network still get the
// errors about their own packets, unless a local workload has their address or they send to an exported route.
//
// IPv6 needs no filter, because the policy rule for weft's table applies to all of the host's IPv6 traffic.
func (c *Config) withErrorFilter(table nft.Table) nft.Table {
	prependRules(table.Chains, map[string][]nft.Rule{"host-to-other": {
		nft.NewRule("", nft.L4Proto("icmp"), nft.AddrIn(nft.Daddr, setMesh), notOif("lo"), notOif(hostLink),
			nft.Jump("icmp-to-other")),
	}})

	var errorTypes []nft.Rule
	for _, typ := range []byte{nft.ICMPUnreachable, nft.ICMPRedirect, nft.ICMPTimeExceeded, nft.ICMPParameterProblem} {
		errorTypes = append(errorTypes, nft.NewRule("", nft.ICMPIs(typ), nft.GoTo("error-to-other")))
	}
	table.Chains = append(table.Chains,
		nft.Chain{Name: "icmp-to-other", Rules: errorTypes}, nft.Chain{Name: "error-to-other", Rules: c.errorRules()})
	return table
}

// errorRules returns the rules that drop an ICMP error if the packet that it quotes was mesh traffic.
func (c *Config) errorRules() []nft.Rule {
	drop := func(parts ...nft.Match) nft.Rule { return nft.NewRule(toMesh, append(parts, nft.Drop)...) }

	// Either end of the packet may be one of this host's workloads.
	toWorkload := []nft.Rule{drop(nft.PairIn(nft.Daddr, nft.Daddr, setLocal))}
	if len(c.Clients.Addrs) > 0 {
		toWorkload = append(toWorkload, drop(nft.AddrIn(nft.Daddr, setClients)))
	}

	// Other hosts also send to unused addresses, to the exposure, to the node and to the exported routes.
	fromPeer := []nft.Rule{
		drop(nft.AddrIn(nft.Daddr, setMesh), nft.AddrNotIn(nft.Daddr, setOwn)),
		drop(nft.AddrIs(nft.Daddr, hostEnd.Addr())),
	}
	if c.Node.Addr.IsValid() {
		fromPeer = append(fromPeer, drop(nft.AddrIs(nft.Daddr, c.Node.Addr.Addr())))
	}
	if len(c.Routes.Exported) > 0 {
		fromPeer = append(fromPeer, drop(nft.AddrIn(nft.Daddr, setExported)))
	}

	// Most mesh traffic bypasses conntrack, which then knows no connection for the error.
	untracked := drop(nft.CtState(expr.CtStateBitINVALID))

	// nft(8) could not load a saved ruleset that looks a quoted address up in a set. So the quoted destination takes
	// the place of the error's own for those lookups. The last rule undoes that, because an error goes to the source
	// that it quotes.
	return slices.Concat([]nft.Rule{untracked}, toWorkload, []nft.Rule{nft.DaddrFromQuoted(nft.Daddr)},
		toWorkload, fromPeer, []nft.Rule{nft.DaddrFromQuoted(nft.Saddr)})
}
