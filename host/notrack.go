package host

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"

	"weft/host/internal/nft"
)

// dnsListener is an IPv4 address and port of the DNS server, and the interface on which queries arrive.
type dnsListener struct {
	link string
	addr netip.AddrPort
}

// reserved reports whether the port is privileged (ip(7), ip_unprivileged_port_start). Only root can then reply
// from it, so replies need no conntrack entry.
func (d dnsListener) reserved() bool { return d.addr.Port() < 1024 }

// dnsListeners returns the DNS addresses that exist on the host. Containers reach each through weft's bridge, or
// through the interface that has the address.
func (h *Host) dnsListeners(c Config) ([]dnsListener, error) {
	links, err := linksOf(c.DNS)
	if err != nil {
		return nil, err
	}
	return c.dnsListeners(links), nil
}

func (c *Config) dnsListeners(links map[netip.Addr]string) []dnsListener {
	var out []dnsListener
	for _, d := range sortedDNS(c.DNS) {
		if d.Addr() == Gateway {
			out = append(out, dnsListener{Bridge, d})
			continue
		}
		link := links[d.Addr()]
		if link == "" || !d.Addr().Is4() {
			continue
		}
		out = append(out, dnsListener{link, d})
		if link != Bridge {
			out = append(out, dnsListener{Bridge, d})
		}
	}
	return out
}

// untracked returns the listeners whose traffic may bypass conntrack. The whole host shares the conntrack table,
// resolvers use a new port for each query, and each occupies an entry for 30 s.
//
// However, many firewalls accept traffic by conntrack state, and a drop in any table is final. So nothing bypasses
// conntrack if another program's chain might depend on it; statefulChain names that chain.
//
// A short ct timeout would not help: it must outlast the slowest reply, and shed queries get none.
func (h *Host) untracked(c Config) (free []dnsListener, statefulChain string, err error) {
	if statefulChain, err = findStatefulChain(); err != nil || statefulChain != "" {
		return nil, statefulChain, err
	}
	all, err := h.dnsListeners(c)
	for _, d := range all {
		if d.reserved() {
			free = append(free, d)
		}
	}
	return free, "", err
}

// setStatefulChain records the result of findStatefulChain, and logs changes.
func (h *Host) setStatefulChain(statefulChain string) {
	switch {
	case statefulChain == h.statefulChain:
		return
	case statefulChain != "":
		h.log.Info("DNS queries use conntrack because another firewall might depend on it", "chain", statefulChain)
	default:
		h.log.Info("DNS queries now bypass conntrack")
	}
	h.statefulChain = statefulChain
}

// dnsHooks are the netfilter hooks that a DNS query to this host and its reply traverse.
var dnsHooks = []nftables.ChainHook{
	*nftables.ChainHookPrerouting,
	*nftables.ChainHookInput,
	*nftables.ChainHookOutput,
	*nftables.ChainHookPostrouting,
}

// findStatefulChain names a chain at one of those hooks that may drop untracked packets, or returns "".
func findStatefulChain() (string, error) {
	chains, err := nft.ReadChains(nft.NewConn(), func(c *nftables.Chain) bool {
		f := c.Table.Family
		return (f == nftables.TableFamilyIPv4 || f == nftables.TableFamilyINet) &&
			!nft.IsOwnTable(c.Table.Name) && c.Type != nftables.ChainTypeNAT &&
			c.Hooknum != nil &&
			slices.Contains(dnsHooks, *c.Hooknum)
	})
	if err != nil {
		return "", fmt.Errorf("look for other firewalls: %w", err)
	}
	for _, c := range chains {
		if mayRefuse(c.Chain, c.Rules) {
			return fmt.Sprintf("%s of table %s", c.Name, c.Table.Name), nil
		}
	}
	legacy, err := legacyFilter()
	if legacy != nil && !(legacy.accepts(hookInput) && legacy.accepts(hookOutput)) {
		return "of iptables-legacy", err
	}
	return "", err
}

// mayRefuse reports whether a chain may drop untracked packets. Jumps are not followed, and count as yes.
func mayRefuse(c *nftables.Chain, rules []*nftables.Rule) bool {
	if beforeConntrack(c) { // what it drops, it drops whatever conntrack is to know
		return false
	}
	for _, r := range rules {
		if isOurs(r) {
			return false // accepted, whatever comes behind
		}
		if a := decodeRule(r).action; a != actionNone && a != actionAccept {
			return true
		}
	}
	return c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop
}

// beforeConntrack reports whether a chain sees packets before conntrack does (NF_IP_PRI_CONNTRACK
// of linux/netfilter_ipv4.h, at two hooks). Docker's drops from release 28 on are in such chains.
func beforeConntrack(c *nftables.Chain) bool {
	first := *c.Hooknum == *nftables.ChainHookPrerouting || *c.Hooknum == *nftables.ChainHookOutput
	return first && c.Priority != nil && *c.Priority < -200
}

// linksOf returns the interface that has each address.
func linksOf(dns []netip.AddrPort) (map[netip.Addr]string, error) {
	out := map[netip.Addr]string{}
	if !slices.ContainsFunc(dns, func(d netip.AddrPort) bool { return d.Addr().Unmap() != Gateway }) {
		return out, nil
	}
	addrs, err := dump(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_V4) })
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	for _, a := range addrs {
		l, err := netlink.LinkByIndex(a.LinkIndex)
		if err != nil {
			continue // gone meanwhile
		}
		out[prefixOf(a.IPNet).Addr()] = l.Attrs().Name
	}
	return out, nil
}
