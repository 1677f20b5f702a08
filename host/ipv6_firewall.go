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
	for _, l := range c.Local {
		l.Addrs = slices.DeleteFunc(slices.Clone(l.Addrs), func(a netip.Prefix) bool {
			return !slices.Contains(l.IPv6, c.IPv6.Subnet(a))
		})
		dual.Local = append(dual.Local, l)
	}
	return []nft.Set{dual.senderSet().Twin(c.IPv6)}
}

// acceptIPv6Senders returns the bridge's rule for ipv6Senders. It admits only unicast from an assigned address. That
// excludes router advertisements and redirects, which need a link-local source, and neighbour discovery, which
// permanent neighbour entries replace.
func (c *Config) acceptIPv6Senders() []nft.Rule {
	return nft.WithTwins(c.IPv6,
		nft.NewRule("", nft.IifPrefix(vethPrefix), nft.UnicastFrame(), nft.SenderIn("ip", setSenders), nft.Accept))[1:]
}

// withIPv6 makes table inet dual-stack. Rules that are added afterwards, such as those of WireGuard clients, stay IPv4.
func (c *Config) withIPv6(table nft.Table) nft.Table {
	if !c.IPv6.IsValid() {
		return table
	}

	first := map[string][]nft.Rule{"output": {c.dropForgedIPv6()}}
	if c.Node.Enabled {
		// In IPv6, what is outside the mesh includes the control addresses, to which node mode does not apply.
		control := nft.Addr6In(nft.Daddr6, c.ControlPrefix)
		first["mesh-to-host"] = []nft.Rule{
			nft.NewRule("no other service of the host", nft.Iif(Bridge), control, nft.Drop),
		}
		first["node-nat"] = []nft.Rule{nft.NewRule("", control, nft.Accept)}
		first["node-ingress"] = []nft.Rule{
			nft.NewRule(fromMesh, nft.Addr6In(nft.Saddr6, c.ControlPrefix), nft.Drop),
			nft.NewRule(toMesh, control, nft.Drop),
		}
		table.Sets = append(table.Sets, nft.AddrSet(setClients, nil).Twin(c.IPv6))
	}

	for i, ch := range table.Chains {
		table.Chains[i].Rules = slices.Concat(first[ch.Name], ch.Rules)
	}
	return table.DualStack(c.IPv6)
}

// dropForgedIPv6 returns the rule that keeps the host's users from sending with a container's address. In IPv4, the
// kernel itself requires a capability for that.
func (c *Config) dropForgedIPv6() nft.Rule {
	parts := []nft.Match{nft.Addr6In(nft.Saddr6, c.IPv6.Prefix()), nft.AddrIsNot(nft.Saddr6, c.IPv6.Addr(Gateway))}
	if c.Node.Addr.IsValid() {
		parts = append(parts, nft.AddrIsNot(nft.Saddr6, c.IPv6.Addr(c.Node.Addr.Addr())))
	}
	return nft.NewRule(fromMesh, append(parts, nft.NotRoot(), nft.Drop)...)
}
