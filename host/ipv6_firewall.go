package host

import (
	"net/netip"
	"slices"

	"weft/host/internal/nft"
)

// The firewall is written for IPv4 only, and [nft.Table.DualStack] derives the rules for IPv6. This file holds the
// exceptions.

// ipv6Senders returns the twin of senderSet, which has only the dual-stack addresses, or nothing without IPv6.
func (c *Config) ipv6Senders() []nft.Set {
	if !c.IPv6.IsValid() {
		return nil
	}
	var dual Config
	for _, l := range c.Containers {
		l.Addrs = slices.DeleteFunc(slices.Clone(l.Addrs), func(a netip.Prefix) bool {
			return !slices.Contains(l.IPv6, c.IPv6.Subnet(a))
		})
		dual.Containers = append(dual.Containers, l)
	}
	return []nft.Set{dual.senderSet().Twin(c.IPv6)}
}

// acceptIPv6Senders returns the bridge's rule for ipv6Senders. It admits only unicast from an assigned address. That
// excludes router advertisements and redirects, which need a link-local source, and neighbour discovery, which
// permanent neighbour entries replace.
func (c *Config) acceptIPv6Senders() []nft.Rule {
	// WithTwins returns the IPv4 rule first, which bridgeTable already has.
	return nft.WithTwins(c.IPv6,
		nft.NewRule("", fromContainerPort, nft.UnicastFrame(), nft.SenderIn("ip", setSenders), nft.Accept))[1:]
}

// withIPv6 returns table, which is weft's inet table, with the IPv6 twins of its rules and sets, and with the few rules
// that only IPv6 needs. Rules that are added afterwards, such as those of WireGuard clients, stay IPv4.
func (c *Config) withIPv6(table nft.Table) nft.Table {
	if !c.IPv6.IsValid() {
		return table
	}

	// prepend has the rules to insert at the start of existing chains.
	prepend := map[string][]nft.Rule{"output": {c.dropForgedIPv6()}}
	if c.Node.Enabled {
		// A node lets its containers reach whatever is outside the mesh's /96. That would include the control
		// addresses, which must be neither reachable nor masqueraded.
		toControl := nft.Addr6In(nft.Daddr6, c.ControlPrefix)
		prepend["mesh-to-host"] = []nft.Rule{
			nft.NewRule("no other service of the host", nft.Iif(Bridge), toControl, nft.Drop),
		}
		prepend["node-nat"] = []nft.Rule{nft.NewRule("", toControl, nft.Accept)}
		prepend["node-ingress"] = []nft.Rule{
			nft.NewRule(fromMesh, nft.Addr6In(nft.Saddr6, c.ControlPrefix), nft.Drop),
			nft.NewRule(toMesh, toControl, nft.Drop),
		}

		// The twin of a node's output rule may refer to this set, although clients have no IPv6 addresses.
		table.Sets = append(table.Sets, nft.AddrSet(setClients, nil).Twin(c.IPv6))
	}

	prependRules(table.Chains, prepend)
	return table.DualStack(c.IPv6)
}

// dropForgedIPv6 returns the rule that keeps the host's users from sending with a container's address. In IPv4, the
// kernel itself requires a capability for that.
func (c *Config) dropForgedIPv6() nft.Rule {
	parts := []nft.Match{nft.Addr6In(nft.Saddr6, c.IPv6.Prefix()), nft.AddrIsNot(nft.Saddr6, c.IPv6.Addr(BridgeAddr))}
	if c.Node.Addr.IsValid() {
		parts = append(parts, nft.AddrIsNot(nft.Saddr6, c.IPv6.Addr(c.Node.Addr.Addr())))
	}
	return nft.NewRule(fromMesh, append(parts, nft.NotRoot(), nft.Drop)...)
}
