package foreign

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"weft/host/internal/linkname"
	"weft/host/internal/nft"
)

// traceNFT returns the chains of nftables and iptables-nft with a rule that drops one of the packets.
func traceNFT(packets []packet, node bool) (out []Obstacle, err error) {
	conn := nft.NewConn()
	chains, err := conn.ListChains()
	if err != nil {
		return nil, fmt.Errorf("list chains: %w", err)
	}
	for _, base := range chains {
		read := map[string][]*nftables.Rule{}
		rulesOf := func(chain string) []*nftables.Rule {
			if _, ok := read[chain]; !ok {
				rules, rerr := conn.GetRules(base.Table, &nftables.Chain{Name: chain})
				if rerr != nil {
					err = errors.Join(err, fmt.Errorf("list rules of chain %s: %w", chain, rerr))
				}
				read[chain] = rules
			}
			return read[chain]
		}
		for _, p := range packets {
			if !p.traverses(base) {
				continue
			}
			t := tracer{steps: func(chain string) (steps []step) {
				for _, r := range rulesOf(chain) {
					steps = append(steps, p.evaluate(r))
				}
				return steps
			}}
			if chain := t.droppedIn(base.Name); chain != "" {
				out = append(out, tracedObstacle(base, chain, p, node))
			}
		}
	}
	return out, err
}

// traverses reports whether another program's base chain filters the packet.
func (p packet) traverses(c *nftables.Chain) bool {
	if c.Hooknum == nil || c.Type != nftables.ChainTypeFilter || nft.IsOwnTable(c.Table.Name) {
		return false
	}
	hook, family := nftables.ChainHookInput, nftables.TableFamilyIPv4
	if p.isForwarded() {
		hook = nftables.ChainHookForward
	}
	if p.isIPv6() {
		family = nftables.TableFamilyIPv6
	}
	return *c.Hooknum == *hook && (c.Table.Family == family || c.Table.Family == nftables.TableFamilyINet)
}

// tracedObstacle describes a chain that drops a packet. It is base, or one that base leads to.
func tracedObstacle(base *nftables.Chain, chain string, p packet, node bool) Obstacle {
	if !IsIptables(base) {
		c := *base
		c.Name = chain
		return obstacleOf(&c, node)
	}
	if p.isIPv6() {
		return p.iptablesObstacle("ip6tables", chain)
	}
	return p.iptablesObstacle("iptables", chain)
}

// evaluate applies a rule to the packet.
func (p packet) evaluate(r *nftables.Rule) step {
	if strings.HasPrefix(decodeRule(r).in, linkname.Prefix) {
		p.proto = 0 // a rule for some of weft's ports is a deliberate filter
	}
	s := step{applies: always}
	var loaded field
	for _, e := range r.Exprs {
		switch x := e.(type) {
		case *expr.Counter, *expr.Log:
		case *expr.Meta, *expr.Payload, *expr.Ct:
			loaded = p.load(e)
		case *expr.Bitwise:
			loaded = loaded.masked(x.Mask)
			if exactly(x.Xor...).startsWith(make([]byte, len(x.Xor))) != always {
				loaded = field{}
			}
		case *expr.Cmp:
			holds := maybe
			if x.Op == expr.CmpOpEq || x.Op == expr.CmpOpNeq {
				holds = loaded.startsWith(x.Data).invertedIf(x.Op == expr.CmpOpNeq)
			}
			s.applies = min(s.applies, holds)
			loaded = field{} // the library omits the expressions that it does not know
		case *expr.Match:
			s.applies = min(s.applies, p.meetsExtension(x.Name, x.Info))
		case *expr.Verdict:
			s.effect, s.chain = verdictEffect(x.Kind), x.Chain
		case *expr.Target:
			s.effect = targetEffect(x.Name)
		case *expr.Reject:
			s.effect = refuses
		case *expr.Queue:
			s.effect = passes
		default:
			if l, ok := e.(*expr.Lookup); ok && isVerdictMap(l) {
				s.effect = passes
			}
			s.applies = min(s.applies, maybe)
			loaded = field{}
		}
	}
	return s
}

// load returns what an expression loads from the packet.
func (p packet) load(e expr.Any) field {
	switch x := e.(type) {
	case *expr.Meta:
		switch {
		case x.Key == expr.MetaKeyIIFNAME:
			return exactly(nft.IfName(p.in)...)
		case x.Key == expr.MetaKeyOIFNAME:
			return exactly(nft.IfName(p.out)...)
		case x.Key == expr.MetaKeyL4PROTO && p.proto != 0:
			return exactly(p.proto)
		case x.Key == expr.MetaKeyNFPROTO && p.isIPv6():
			return exactly(unix.NFPROTO_IPV6)
		case x.Key == expr.MetaKeyNFPROTO:
			return exactly(unix.NFPROTO_IPV4)
		}
	case *expr.Ct:
		if x.Key == expr.CtKeySTATE {
			known := ^(expr.CtStateBitNEW | expr.CtStateBitUNTRACKED)
			return field{make([]byte, 4), binary.NativeEndian.AppendUint32(nil, known)}
		}
	case *expr.Payload:
		source, dest := uint32(nft.Saddr), uint32(nft.Daddr)
		if p.isIPv6() {
			source, dest = nft.Saddr6, nft.Daddr6
		}
		switch network := x.Base == expr.PayloadBaseNetworkHeader; {
		case network && x.Offset == source:
			return addressIn(p.source)
		case network && x.Offset == dest:
			return addressIn(p.dest)
		case p.proto != 0 && isProtocol(x) && !p.isIPv6():
			return exactly(p.proto)
		case p.proto != 0 && isDestPort(x):
			return exactly(binary.BigEndian.AppendUint16(nil, p.port)...)
		}
	}
	return field{}
}

func verdictEffect(kind expr.VerdictKind) effect {
	switch kind {
	case expr.VerdictContinue:
		return continues
	case expr.VerdictDrop:
		return refuses
	case expr.VerdictReturn:
		return returns
	case expr.VerdictJump:
		return jumps
	case expr.VerdictGoto:
		return goesTo
	}
	return passes
}

// targetEffect classifies a target extension of iptables.
func targetEffect(name string) effect {
	switch name {
	case "REJECT":
		return refuses
	case "LOG", "NFLOG", "MARK", "CONNMARK", "TCPMSS":
		return continues
	}
	return passes
}
