package foreign

import (
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"weft/host/internal/nft"
)

// UDPObstacles returns the chains that may drop incoming traffic to a UDP port. It evaluates neither jumps nor
// conditions, so the port may be reachable anyway. The commands also open the TCP port, which the router needs too.
func UDPObstacles(port int) (out []Obstacle, err error) {
	conn := nft.NewConn()
	chains, err := nft.ReadChains(conn, func(c *nftables.Chain) bool {
		return c.Hooknum != nil && *c.Hooknum == *nftables.ChainHookInput && c.Type == nftables.ChainTypeFilter &&
			!nft.IsOwnTable(c.Table.Name) &&
			(c.Table.Family == nftables.TableFamilyIPv4 || c.Table.Family == nftables.TableFamilyINet)
	})
	for _, c := range chains {
		if !closes(c, uint16(port)) {
			continue
		}
		if c.Table.Name == "firewalld" || jumpsToUFW(c) {
			if opened, err := opensInSubchain(conn, c.Table, uint16(port)); err != nil {
				return nil, err
			} else if opened {
				continue
			}
		}
		if o := portObstacle(c, port); !slices.Contains(out, o) {
			out = append(out, o)
		}
	}
	return out, err
}

func portObstacle(c nft.ListedChain, port int) Obstacle {
	withPort := func(format string) string { return fmt.Sprintf(format, port) }
	switch {
	case c.Table.Name == "firewalld":
		const open = "firewall-cmd --permanent --add-port=%[1]d/tcp --add-port=%[1]d/udp && firewall-cmd --reload"
		return Obstacle{"firewalld", withPort(open), true}
	case jumpsToUFW(c):
		return Obstacle{"ufw", withPort("ufw allow %d"), true}
	case IsIptables(c.Chain):
		return hostConfig().iptablesObstacle("iptables", c.Name,
			withPort("-p udp --dport %d"), withPort("-p tcp --dport %d"))
	}
	return hostConfig().nftObstacle(nft.FamilyNames[c.Table.Family]+" "+c.Table.Name, c.Name,
		withPort("tcp dport %d"), withPort("udp dport %d"))
}

// jumpsToUFW reports whether ufw manages a chain. It leaves its jumps behind when it is disabled, but no drop policy.
func jumpsToUFW(c nft.ListedChain) bool {
	return *c.Policy == nftables.ChainPolicyDrop && slices.ContainsFunc(c.Rules, func(r *nftables.Rule) bool {
		return slices.ContainsFunc(r.Exprs, func(e expr.Any) bool {
			v, ok := e.(*expr.Verdict)
			return ok && strings.HasPrefix(v.Chain, "ufw-")
		})
	})
}

// opensInSubchain reports whether a table has a chain without a hook that accepts a UDP port. ufw and firewalld keep
// their rules in such chains.
func opensInSubchain(conn *nftables.Conn, t *nftables.Table, port uint16) (bool, error) {
	chains, err := nft.ReadChains(conn, func(c *nftables.Chain) bool {
		return c.Hooknum == nil && c.Table.Family == t.Family && c.Table.Name == t.Name
	})
	return slices.ContainsFunc(chains, func(c nft.ListedChain) bool {
		return slices.ContainsFunc(c.Rules, func(r *nftables.Rule) bool {
			// Ranges are left out, because iptables gives a rule without a destination port the widest one.
			d := decodeRule(r)
			return d.action == actionAccept && d.namesUDPPort(port) && slices.Contains(d.ports, [2]uint16{port, port})
		})
	}), err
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
