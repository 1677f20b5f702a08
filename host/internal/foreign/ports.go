package foreign

import (
	"fmt"
	"slices"

	"github.com/google/nftables"

	"weft/host/internal/nft"
)

// UDPObstacles returns the chains that may drop incoming traffic to a UDP port. It evaluates neither jumps nor
// conditions, so the result is meaningful only if the port is known to be unreachable.
func UDPObstacles(port int) (out []obstacle, err error) {
	chains, err := nft.ReadChains(nft.NewConn(), func(c *nftables.Chain) bool {
		return c.Hooknum != nil && *c.Hooknum == *nftables.ChainHookInput && c.Type == nftables.ChainTypeFilter &&
			!nft.IsOwnTable(c.Table.Name) &&
			(c.Table.Family == nftables.TableFamilyIPv4 || c.Table.Family == nftables.TableFamilyINet)
	})
	for _, c := range chains {
		if !closes(c, uint16(port)) {
			continue
		}
		table := nft.FamilyNames[c.Table.Family] + " " + c.Table.Name
		f := obstacle{
			fmt.Sprintf("chain %s of table %s (nftables)", c.Name, table),
			fmt.Sprintf("nft insert rule %s %s udp dport %d accept", table, c.Name, port),
		}
		switch {
		case c.Table.Name == "firewalld":
			f = obstacle{
				"firewalld",
				fmt.Sprintf("firewall-cmd --permanent --add-port=%d/udp && firewall-cmd --reload", port),
			}
		case IsIptables(c.Chain):
			f = obstacle{
				"chain " + c.Name + " of iptables",
				fmt.Sprintf("iptables -I %s -p udp --dport %d -j ACCEPT", c.Name, port),
			}
		}
		if !slices.Contains(out, f) {
			out = append(out, f)
		}
	}
	return out, err
}

// closes reports whether a chain drops a UDP port explicitly, or drops by default and has no rule that accepts the
// port.
func closes(c nft.ListedChain, port uint16) bool {
	for i, r := range c.Rules {
		switch d := decodeRule(r); {
		case d.namesUDPPort(port) && d.action == actionAccept:
			return false
		case d.namesUDPPort(port) && d.action == actionRefuse:
			return true
		case i == len(c.Rules)-1 && IsRefusal(r):
			return true
		}
	}
	return c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop
}
