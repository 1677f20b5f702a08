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
	// addFilter applies rules to the errors for the addresses in a set.
	addFilter := func(set, name string, rules []nft.Rule) {
		prependRules(table.Chains, map[string][]nft.Rule{"host-to-other": {
			nft.NewRule("", nft.L4Proto("icmp"), nft.AddrIn(nft.Daddr, set), notOif("lo"), notOif(hostLink),
				nft.Jump("icmp-to-"+name)),
		}})

		var byType []nft.Rule
		for _, typ := range errorTypes {
			byType = append(byType, nft.NewRule("", nft.ICMPIs(typ), nft.GoTo("error-to-"+name)))
		}
		table.Chains = append(table.Chains,
			nft.Chain{Name: "icmp-to-" + name, Rules: byType}, nft.Chain{Name: "error-to-" + name, Rules: rules})
	}

	addFilter(setMesh, "other", c.errorRules())
	if len(c.Routes.Accepted) > 0 {
		addFilter(setRouted, "routed", c.routedErrorRules())
	}
	return table
}

var errorTypes = []byte{nft.ICMPUnreachable, nft.ICMPRedirect, nft.ICMPTimeExceeded, nft.ICMPParameterProblem}

func dropError(parts ...nft.Match) nft.Rule { return nft.NewRule(toMesh, append(parts, nft.Drop)...) }

// dropToWorkloads returns the rules that drop a packet for one of this host's containers or WireGuard clients.
func (c *Config) dropToWorkloads() []nft.Rule {
	rules := []nft.Rule{dropError(toLocalContainer)}
	if len(c.Clients.Addrs) > 0 {
		rules = append(rules, dropError(toClient))
	}
	return rules
}

// onQuotedDestination returns rules that see the destination of the quoted packet in place of the error's own, because
// nft(8) could not load a saved ruleset that looks a quoted address up in a set. The last rule undoes the swap, since
// an error goes to the source that it quotes.
func onQuotedDestination(rules ...[]nft.Rule) []nft.Rule {
	swapped := append([]nft.Rule{nft.DaddrFromQuoted(nft.Daddr)}, slices.Concat(rules...)...)
	return append(swapped, nft.DaddrFromQuoted(nft.Saddr))
}

// errorRules returns the rules that drop an ICMP error for a mesh address if the packet that it quotes was mesh
// traffic.
func (c *Config) errorRules() []nft.Rule {
	// Without the swap, mesh traffic cannot be told from that of an overlapping network.
	if c.NoRewrites {
		return []nft.Rule{dropError()}
	}

	// Other hosts also send to unused addresses, to the exposure, to the node and to the exported routes.
	fromPeer := []nft.Rule{
		dropError(toMeshAddr, notToOwnNetwork),
		dropError(nft.AddrIs(nft.Daddr, hostEnd.Addr())),
	}
	if c.Node.Addr.IsValid() {
		fromPeer = append(fromPeer, dropError(nft.AddrIs(nft.Daddr, c.Node.Addr.Addr())))
	}
	if len(c.Routes.Exported) > 0 {
		fromPeer = append(fromPeer, dropError(toExported))
	}

	// Most mesh traffic bypasses conntrack, which then knows no connection for the error.
	untracked := dropError(nft.CtState(expr.CtStateBitINVALID))

	// Either end of the packet may be one of this host's workloads.
	toWorkload := c.dropToWorkloads()
	return slices.Concat([]nft.Rule{untracked}, toWorkload, onQuotedDestination(toWorkload, fromPeer))
}

// routedErrorRules returns the rules that drop an ICMP error about a reply from an accepted route or an exit node. Only
// workloads use those routes, so the error would take the host's own uplink.
func (c *Config) routedErrorRules() []nft.Rule {
	// A connection that this host translates has come in by that uplink, and needs its errors to find the path's MTU.
	translated := nft.NewRule("", nft.AnyNAT(), nft.Return)
	return append([]nft.Rule{translated}, onQuotedDestination(c.dropToWorkloads())...)
}
