package host

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
)

// Closing describes a host firewall that may drop incoming traffic to a port, and the command that opens the port.
type Closing struct{ What, Open string }

// ClosingUDP returns the chains that may drop incoming traffic to a UDP port. It evaluates neither jumps nor
// conditions, so the result is meaningful only if the port is known to be unreachable.
func (h *Host) ClosingUDP(port int) (out []Closing, err error) {
	chains, err := readChains(newNft(), func(c *nftables.Chain) bool {
		return c.Hooknum != nil && *c.Hooknum == *nftables.ChainHookInput && c.Type == nftables.ChainTypeFilter &&
			!isOwnTable(c.Table.Name) &&
			(c.Table.Family == nftables.TableFamilyIPv4 || c.Table.Family == nftables.TableFamilyINet)
	})
	for _, c := range chains {
		if !closes(c, uint16(port)) {
			continue
		}
		table := familyNames[c.Table.Family] + " " + c.Table.Name
		f := Closing{
			fmt.Sprintf("chain %s of table %s (nftables)", c.Name, table),
			fmt.Sprintf("nft insert rule %s %s udp dport %d accept", table, c.Name, port),
		}
		switch {
		case c.Table.Name == "firewalld":
			f = Closing{
				"firewalld",
				fmt.Sprintf("firewall-cmd --permanent --add-port=%d/udp && firewall-cmd --reload", port),
			}
		case isIptables(c.Chain):
			f = Closing{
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
func closes(c readChain, port uint16) bool {
	for i, r := range c.rules {
		verdict, named := verdictOf(r), namesUDP(r, port)
		switch {
		case named && verdict == expr.VerdictAccept:
			return false
		case named && verdict == expr.VerdictDrop:
			return true
		case i == len(c.rules)-1 && isRefusal(r):
			return true
		}
	}
	return c.Policy != nil && *c.Policy == nftables.ChainPolicyDrop
}

// verdictOf is what a rule does in the end. A reject counts as a drop.
func verdictOf(r *nftables.Rule) expr.VerdictKind {
	for _, e := range r.Exprs {
		switch x := e.(type) {
		case *expr.Verdict:
			return x.Kind
		case *expr.Reject:
			return expr.VerdictDrop
		}
	}
	return expr.VerdictContinue
}

// namesUDP reports whether a rule compares the destination port with this one.
func namesUDP(r *nftables.Rule, port uint16) bool {
	for i, e := range r.Exprs {
		switch x := e.(type) {
		case *expr.Match:
			if udp, ok := x.Info.(*xt.Udp); ok && udp.DstPorts[0] <= port && port <= udp.DstPorts[1] {
				return true
			}
		case *expr.Payload:
			if x.Base != expr.PayloadBaseTransportHeader || x.Offset != 2 || x.Len != 2 || i+1 == len(r.Exprs) {
				continue
			}
			if c, ok := r.Exprs[i+1].(*expr.Cmp); ok && c.Op == expr.CmpOpEq && len(c.Data) == 2 &&
				binary.BigEndian.Uint16(c.Data) == port {
				return true
			}
		}
	}
	return false
}
