package foreign

import (
	"fmt"
	"slices"

	"github.com/google/nftables"

	"weft/host/internal/nft"
)

// dnsHooks are the netfilter hooks that a DNS query to this host and its reply traverse.
var dnsHooks = []nftables.ChainHook{
	*nftables.ChainHookPrerouting,
	*nftables.ChainHookInput,
	*nftables.ChainHookOutput,
	*nftables.ChainHookPostrouting,
}

// StatefulChain names another program's chain that may drop DNS packets if they bypass conntrack, or returns "".
func StatefulChain() (string, error) {
	// NAT chains are left out, because untracked packets never traverse them.
	chains, err := ReadChains(nft.NewConn(), func(c *nftables.Chain) bool {
		atDNSHook := c.Hooknum != nil && slices.Contains(dnsHooks, *c.Hooknum)
		return atDNSHook && c.Type != nftables.ChainTypeNAT && isOthersIPv4Table(c.Table)
	})
	if err != nil {
		return "", fmt.Errorf("look for other firewalls: %w", err)
	}
	for _, c := range chains {
		if mayRefuse(c.Chain, c.Rules) {
			return fmt.Sprintf("%s of table %s", c.Name, c.Table.Name), nil
		}
	}

	// The rules of iptables-legacy are not evaluated: any rule or drop policy counts.
	legacy, err := legacyFilterOf(false)
	if legacy != nil && !(legacy.acceptsEverything(hookInput) && legacy.acceptsEverything(hookOutput)) {
		return "of iptables-legacy", err
	}
	return "", err
}

// mayRefuse reports whether a chain may drop untracked packets. Jumps are not followed, and count as yes, as do rules
// that cannot be decoded.
func mayRefuse(c *nftables.Chain, rules []*nftables.Rule) bool {
	// The verdicts of such a chain cannot depend on whether a packet is tracked.
	if runsBeforeConntrack(c) {
		return false
	}

	isOurs := OwnRules(nft.ListedChain{Chain: c, Rules: rules})
	for _, r := range rules {
		// weft's rule accepts the packet, whatever follows it.
		if isOurs(r) {
			return false
		}
		d := decodeRule(r)
		if d.undecoded || (d.action != actionNone && d.action != actionAccept) {
			return true
		}
	}
	return c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop
}

// runsBeforeConntrack reports whether a chain sees packets before conntrack does (NF_IP_PRI_CONNTRACK
// of linux/netfilter_ipv4.h, at two hooks). Docker's drops from release 28 on are in such chains.
func runsBeforeConntrack(c *nftables.Chain) bool {
	first := *c.Hooknum == *nftables.ChainHookPrerouting || *c.Hooknum == *nftables.ChainHookOutput
	return first && c.Priority != nil && *c.Priority < -200
}
