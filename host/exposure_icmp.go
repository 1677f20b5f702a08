package host

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
)

// errorMark selects the containers' routing tables for an ICMP error.
const errorMark = interceptMark + 1

// exposedErrors returns the chain that reroutes the ICMP errors with which this host answers traffic between
// containers. The kernel routes them like the host's own traffic, into the exposure, which knows no such connection.
// Errors for connections through the exposure stay there, because they quote an address outside the mesh.
func (c *Config) exposedErrors() []chain {
	if len(c.Exposure.Addrs) == 0 {
		return nil
	}
	mark := match{nil, []expr.Any{
		&expr.Immediate{Register: reg1, Data: binary.NativeEndian.AppendUint32(nil, errorMark)}, setMark,
	}}
	fromGateway := match{nil, []expr.Any{
		&expr.Immediate{Register: reg1, Data: Gateway.AsSlice()}, fromQuoted().exprs[1],
	}}
	var rules []rule
	for _, p := range slices.Concat([]netip.Prefix{VirtualRange}, c.Exposure.Addrs, c.Routes.prefixes()) {
		quotes := addrWithin(daddr, p)
		quotes.exprs[0] = payload(expr.PayloadBaseTransportHeader, 8+daddr, 4, reg1)
		rules = append(rules,
			// Other hosts accept only sources in this host's part of the range.
			newRule("", oif(hostLink), icmpIs(unreachable), quotes, fromQuoted(), mark, accept),
			newRule("the router is down", oif(Tunnel), icmpIs(unreachable), quotes, fromQuoted(), mark, accept),
			newRule("", oif(hostLink), icmpIs(timeExceeded), quotes, fromGateway, accept))
	}
	return []chain{{
		name:     "exposed-errors",
		route:    true,
		hook:     nftables.ChainHookOutput,
		priority: *nftables.ChainPriorityMangle,
		rules:    rules,
	}}
}

// errorPolicy returns the policy rules that route the errors of exposedErrors and the packets of exportChains,
// given the one for local containers.
func (h *Host) errorPolicy(local netlink.Rule) []netlink.Rule {
	if !h.isExposed() && !h.exports() {
		return nil
	}
	local.Mark = errorMark
	mesh := local
	mesh.Priority, mesh.Table = rulePriority+1, meshTable
	return []netlink.Rule{local, mesh}
}

func (h *Host) isExposed() bool { return h.applied != nil && len(h.applied.Exposure.Addrs) > 0 }
