package foreign

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/linkname"
	"weft/host/internal/nft"
)

// nftTable reads the chains and sets of a table on demand, each once.
type nftTable struct {
	conn          *nftables.Conn
	table         *nftables.Table
	rulesByChain  map[string][]*nftables.Rule
	elementsBySet map[string][]nftables.SetElement
	linkIndexes   map[string]partialValue // the indexes of interfaces
	readErr       error                   // of all reads
}

func newNFTTable(conn *nftables.Conn, table *nftables.Table) *nftTable {
	return &nftTable{
		conn:          conn,
		table:         table,
		rulesByChain:  map[string][]*nftables.Rule{},
		elementsBySet: map[string][]nftables.SetElement{},
		linkIndexes:   map[string]partialValue{},
	}
}

func (t *nftTable) rulesOf(chain string) []*nftables.Rule {
	rules, ok := t.rulesByChain[chain]
	if ok {
		return rules
	}

	rules, err := readRules(t.table, chain)
	if err != nil {
		t.readErr = errors.Join(t.readErr, err)
		// A chain that cannot be read may accept the packet.
		rules = []*nftables.Rule{{Exprs: nft.Accept.Exprs}}
	}
	t.rulesByChain[chain] = rules
	return rules
}

// elementsOf returns the elements of a set, or nil.
func (t *nftTable) elementsOf(set string) []nftables.SetElement {
	elements, ok := t.elementsBySet[set]
	if ok {
		return elements
	}

	// A reload may have removed the set. Without elements, its rule counts as one that may apply.
	elements, _ = t.conn.GetSetElements(&nftables.Set{Table: t.table, Name: set})
	t.elementsBySet[set] = elements
	return elements
}

// linkIndex returns the index of an interface, which is unknown unless it exists.
func (t *nftTable) linkIndex(name string) partialValue {
	index, ok := t.linkIndexes[name]
	if ok || name == "" {
		return index
	}

	if link, err := netlink.LinkByName(name); err == nil {
		index = knownBytes(binary.NativeEndian.AppendUint32(nil, uint32(link.Attrs().Index))...)
	}
	t.linkIndexes[name] = index
	return index
}

func (t *nftTable) tracerFor(p packet) *tracer {
	return &tracer{stepsOf: func(chain string) (steps []step) {
		for _, r := range t.rulesOf(chain) {
			steps = append(steps, p.evaluateRule(r, t))
		}
		return steps
	}}
}

// nftTracedObstacles returns the chains of nftables and iptables-nft that are certain to drop one of the mesh's
// packets.
func nftTracedObstacles(m Mesh) (out []Obstacle, err error) {
	conn := nft.NewConn()
	chains, err := conn.ListChains()
	if err != nil {
		return nil, fmt.Errorf("list chains: %w", err)
	}

	for _, base := range chains {
		table := newNFTTable(conn, base.Table)
		// In iptables-nft, weft's own rules override the policy.
		policyDrops := base.Policy != nil && *base.Policy == nftables.ChainPolicyDrop && !IsIptables(base)
		for _, p := range m.packetsThrough(base) {
			if chain := table.tracerFor(p).droppedIn(base.Name, policyDrops); chain != "" {
				out = append(out, tracedObstacle(base, chain, p, m.Node))
			}
		}
		err = errors.Join(err, table.readErr)
	}
	return out, err
}

// packetsThrough returns the packets that another program's base chain filters.
func (m Mesh) packetsThrough(c *nftables.Chain) []packet {
	return slices.DeleteFunc(m.requiredPackets(), func(p packet) bool { return !p.traverses(c) })
}

// traverses reports whether another program's base chain filters the packet.
func (p packet) traverses(c *nftables.Chain) bool {
	if c.Hooknum == nil || c.Type != nftables.ChainTypeFilter || nft.IsOwnTable(c.Table) {
		return false
	}

	family := nftables.TableFamilyIPv4
	if p.isIPv6() {
		family = nftables.TableFamilyIPv6
	}
	if c.Table.Family != family && c.Table.Family != nftables.TableFamilyINet {
		return false
	}

	// A packet to this host has no outgoing interface. The postrouting hook is not traced.
	switch *c.Hooknum {
	case *nftables.ChainHookPrerouting:
		return !p.isOutgoing()
	case *nftables.ChainHookInput:
		return p.outName == ""
	case *nftables.ChainHookForward:
		return p.isForwarded()
	case *nftables.ChainHookOutput:
		return p.isOutgoing()
	}
	return false
}

// tracedObstacle describes a chain that drops a packet. It is base, or one that base leads to.
func tracedObstacle(base *nftables.Chain, chain string, p packet, node bool) Obstacle {
	program := "iptables"
	if p.isIPv6() {
		program = "ip6tables"
	}
	switch {
	case IsIptables(base):
		return p.iptablesObstacle(program, chain)
	case isOtherIptables(base):
		return p.otherTableObstacle(program+" -t "+base.Table.Name, chain)
	}

	c := *base
	c.Name = chain
	return obstacleOf(&c, node)
}

// evaluateRule is a step in finding out whether another program's firewall is certain to drop mesh traffic, which weft
// then reports. It works out whether a rule of table t applies to the sample packet p (never, maybe or always), and
// what it then does. The effect passes means that the packet is accepted, or that weft cannot follow it.
func (p packet) evaluateRule(rule *nftables.Rule, t *nftTable) step {
	result := step{applies: always, unconditional: hasNoCondition(rule)}
	// An administrator who admits only some ports from weft's interfaces filters the mesh on purpose, which needs no
	// report. With an unknown protocol and port, such a rule may apply, so a later drop is not certain.
	if strings.HasPrefix(decodeRule(rule).inName, linkname.Prefix) {
		p.proto = unknownProto
	}

	// Interpret the expressions as the kernel would, but on a register whose bits may be unknown. After a condition,
	// the register counts as unknown until the next load.
	var loaded partialValue
	usesUnreadSet := false
	for i, e := range rule.Exprs {
		switch x := e.(type) {
		case *expr.Counter, *expr.Log:
		case *expr.Meta, *expr.Payload, *expr.Ct:
			loaded = p.loadField(e, t)
		case *expr.Bitwise:
			loaded = loaded.masked(x.Mask)
			// Only a plain mask is understood. After an XOR, the value counts as unknown.
			if !bytes.Equal(x.Xor, make([]byte, len(x.Xor))) {
				loaded = partialValue{}
			}
		case *expr.Cmp:
			result.require(loaded.compare(x.Op, x.Data))
			loaded = partialValue{}
		case *expr.Range:
			within := min(loaded.atLeast(x.FromData), loaded.atMost(x.ToData))
			result.require(within.invertedIf(x.Op == expr.CmpOpNeq))
			loaded = partialValue{}
		case *expr.Lookup:
			isUnread := isNamedAddressSet(x, rule.Exprs[:i])
			usesUnreadSet = usesUnreadSet || isUnread
			result.applyLookup(x, loaded, isUnread, t)
			loaded = partialValue{}
		case *expr.Match:
			result.require(p.meetsExtension(x.Name, x.Info))
		case *expr.Verdict:
			result.effect, result.targetChain = verdictEffect(x.Kind), x.Chain
		case *expr.Target:
			result.effect = targetEffect(x.Name)
		case *expr.Reject:
			result.effect = refuses
		case *expr.Queue:
			result.effect = passes
		default:
			// An unknown expression may be a condition.
			result.require(maybe)
			loaded = partialValue{}
			if o, ok := e.(*opaqueExpr); ok && o.undecoded {
				// An expression that could not be decoded may have been a verdict that accepts. A later verdict
				// overrides this.
				result.effect = passes
			}
		}
	}

	// If only an unread set can keep the rule from applying, it is presumed to apply, but not certain to.
	if usesUnreadSet && result.applies == always {
		result.applies, result.presumed = maybe, true
	}
	return result
}

// applyLookup adds to s the condition that key is in a set of table t. For a verdict map, it also takes the effect from
// the key's element, or assumes that the packet passes if that is not known. isUnread marks a set of addresses, which
// may be too large to read. Its condition is left to the caller.
func (s *step) applyLookup(l *expr.Lookup, key partialValue, isUnread bool, t *nftTable) {
	var element nftables.SetElement
	switch {
	case isUnread:
	case s.applies == never || key.value == nil:
		// Reading the set could not decide the rule.
		s.require(maybe)
	default:
		var found certainty
		found, element = key.lookUp(t.elementsOf(l.SetName))
		s.require(found.invertedIf(l.Invert))
	}

	if isVerdictMap(l) {
		s.effect, s.targetChain = mappedEffect(element.Val)
	}
}

// loadField returns what an nftables expression would load from p. p is a sample that stands for the first packet of a
// kind of mesh traffic, so some bits of the result, or all, may be unknown. t provides the indexes of interfaces.
func (p packet) loadField(e expr.Any, t *nftTable) partialValue {
	switch x := e.(type) {
	case *expr.Meta:
		switch {
		case x.Key == expr.MetaKeyIIFNAME:
			return knownBytes(nft.IfName(p.inName)...)
		case x.Key == expr.MetaKeyOIFNAME:
			return knownBytes(nft.IfName(p.outName)...)
		case x.Key == expr.MetaKeyIIF:
			return t.linkIndex(p.inName)
		case x.Key == expr.MetaKeyOIF:
			return t.linkIndex(p.outName)
		case x.Key == expr.MetaKeyL4PROTO && p.proto != unknownProto:
			return knownBytes(p.proto)
		case x.Key == expr.MetaKeyNFPROTO && p.isIPv6():
			return knownBytes(unix.NFPROTO_IPV6)
		case x.Key == expr.MetaKeyNFPROTO:
			return knownBytes(unix.NFPROTO_IPV4)
		}
	case *expr.Ct:
		// keepsDest means that no DNAT applies to p. That bit of the status is then known to be clear, and the others
		// stay unknown.
		if x.Key == expr.CtKeySTATUS && p.keepsDest {
			const statusDNAT = 1 << 5 // linux/netfilter/nf_conntrack_common.h
			return partialValue{value: make([]byte, 4), knownBits: binary.NativeEndian.AppendUint32(nil, statusDNAT)}
		}
		if x.Key == expr.CtKeySTATE && p.untracked {
			return knownBytes(binary.NativeEndian.AppendUint32(nil, expr.CtStateBitUNTRACKED)...)
		}
		if x.Key == expr.CtKeySTATE {
			// A first packet either opens a connection or bypasses conntrack, so all other bits of the state are clear.
			known := ^(expr.CtStateBitNEW | expr.CtStateBitUNTRACKED)
			return partialValue{value: make([]byte, 4), knownBits: binary.NativeEndian.AppendUint32(nil, known)}
		}
	case *expr.Payload:
		source, dest := uint32(nft.Saddr), uint32(nft.Daddr)
		if p.isIPv6() {
			source, dest = nft.Saddr6, nft.Daddr6
		}

		// The "next header" field of IPv6 is always unknown, because it may name an extension header instead of the
		// protocol.
		switch network := x.Base == expr.PayloadBaseNetworkHeader; {
		case network && x.Offset == source:
			return addressIn(p.source)
		case network && x.Offset == dest:
			return addressIn(p.dest)
		case p.proto != unknownProto && isProtocol(x) && !p.isIPv6():
			return knownBytes(p.proto)
		case p.proto != unknownProto && isDestPort(x):
			return knownBytes(binary.BigEndian.AppendUint16(nil, p.port)...)
		}
	}
	return partialValue{}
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
