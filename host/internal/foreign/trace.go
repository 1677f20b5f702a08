package foreign

import (
	"net/netip"
	"slices"

	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"weft/host/internal/linkname"
)

// packet is a sample that stands for a class of mesh traffic. Tracing it through a firewall's rules shows whether they
// drop that class.
type packet struct {
	// the interfaces; outName is empty for a packet to this host, and inName for one from it
	inName, outName string
	source, dest    netip.Prefix // the addresses can be any of these
	proto           uint8        // may be unknownProto
	port            uint16       // destination port
	untracked       bool         // it bypasses conntrack; otherwise it does that or opens a connection
	isNew           bool         // it is certain to open a tracked connection
	keepsDest       bool         // no DNAT applies to it
}

// unknownProto is the protocol of a packet whose protocol and port are both unknown, so that a condition on either may
// or may not hold.
const unknownProto = 0

// anyService is the discard port, for which no firewall has a rule.
const anyService = 9

func (p packet) isForwarded() bool { return p.inName != "" && p.outName != "" }
func (p packet) isOutgoing() bool  { return p.inName == "" }
func (p packet) isIPv6() bool      { return p.source.Addr().Is6() }

// Mesh describes the traffic that other firewalls must admit.
type Mesh struct {
	Node       bool         // traffic also passes between weft's interfaces and others
	IPv4, IPv6 netip.Prefix // contain the containers' addresses; IPv6 is invalid unless the mesh forwards it
	Control    netip.Prefix // contains the hosts' control addresses
	GossipPort uint16       // where gossip listens on this host
	Tracked    bool         // all traffic between containers uses conntrack

	Routes         []netip.Prefix // those of which this host is a gateway
	Exits          []string       // the interfaces that lead to them
	ExemptsReplies bool           // weft's own rules exempt their replies from DOCKER-USER of iptables-nft
}

// requiredPackets returns a sample of each kind of traffic that the mesh depends on.
func (m Mesh) requiredPackets() []packet {
	const bridge, tunnel = linkname.Bridge, linkname.Tunnel
	// Containers query the DNS server, and hosts talk to each other at their control addresses.
	server := netip.MustParsePrefix(dnsAddress + "/32")
	all := []packet{{inName: bridge, source: m.IPv4, dest: server, proto: unix.IPPROTO_UDP, port: 53}}
	if m.Control.IsValid() {
		all = append(all,
			packet{inName: tunnel, source: m.Control, dest: m.Control, proto: unix.IPPROTO_TCP, port: m.GossipPort})
		all = append(all, packet{outName: tunnel, source: m.Control, dest: m.Control})
	}

	// Containers reach each other on this host and through the tunnel, in each address family.
	for _, addrs := range []netip.Prefix{m.IPv4, m.IPv6} {
		if !addrs.IsValid() {
			continue
		}
		for _, path := range [][2]string{{bridge, tunnel}, {tunnel, bridge}, {bridge, bridge}} {
			all = append(all, packet{
				inName:    path[0],
				outName:   path[1],
				source:    addrs,
				dest:      addrs,
				proto:     unix.IPPROTO_TCP,
				port:      anyService,
				untracked: !m.Tracked,
			})
		}
	}
	return all
}

// certainty is whether a condition holds for a packet. That of several conditions is their minimum.
type certainty int

const (
	never certainty = iota
	maybe
	always
)

func certaintyOf(holds bool) certainty {
	if holds {
		return always
	}
	return never
}

func (c certainty) invertedIf(inverted bool) certainty {
	if inverted {
		return always - c
	}
	return c
}

// partialValue is the value of a packet's field, of which only the bits in knownBits are known. The zero partialValue
// is entirely unknown.
type partialValue struct{ value, knownBits []byte }

func knownBytes(value ...byte) partialValue {
	return partialValue{value, slices.Repeat([]byte{0xff}, len(value))}
}

func addressIn(p netip.Prefix) partialValue {
	f := partialValue{value: p.Addr().AsSlice(), knownBits: make([]byte, p.Addr().BitLen()/8)}
	for bit := range max(p.Bits(), 0) {
		f.knownBits[bit/8] |= 0x80 >> (bit % 8)
	}
	return f
}

// masked returns the field with the bits outside mask cleared.
func (v partialValue) masked(mask []byte) partialValue {
	if len(mask) > len(v.value) {
		return partialValue{}
	}
	out := partialValue{make([]byte, len(mask)), make([]byte, len(mask))}
	for i, m := range mask {
		out.value[i] = v.value[i] & m
		out.knownBits[i] = v.knownBits[i] | ^m
	}
	return out
}

// startsWith compares the first bytes of the field.
func (v partialValue) startsWith(value []byte) certainty {
	if len(value) > len(v.value) {
		return maybe
	}

	result := always
	for i, b := range value {
		if (b^v.value[i])&v.knownBits[i] != 0 {
			return never
		}
		if v.knownBits[i] != 0xff {
			result = maybe
		}
	}
	return result
}

// meetsExtension reports how certain the packet is to meet a match extension of iptables. It understands comments,
// conntrack states and destination ports; any other condition may hold.
func (p packet) meetsExtension(name string, info xt.InfoAny) certainty {
	if name == "comment" {
		return always
	}

	if c, ok := info.(*xt.ConntrackMtinfo3); ok {
		const isNew, isUntracked = 1 << 3, 1 << 8 // linux/netfilter/xt_conntrack.h
		// If the packet is known to be new, a condition on the state alone can be decided.
		onlyState := c.MatchFlags&^uint16(xt.ConntrackStateAlias) == uint16(xt.ConntrackState)
		if p.isNew && onlyState {
			return certaintyOf(c.StateMask&isNew != 0).invertedIf(c.InvertFlags != 0)
		}

		// Otherwise the packet is untracked, or may be new. It cannot meet a condition that asks only for other states.
		hasState := c.MatchFlags&uint16(xt.ConntrackState) != 0 && c.InvertFlags == 0
		possibleStates := uint16(isNew | isUntracked)
		if p.untracked {
			possibleStates = isUntracked
		}
		if hasState && c.StateMask&possibleStates == 0 {
			return never
		}
	}

	// The packet's port is known only if its protocol is.
	ranges := extensionPorts(name, info)
	if p.proto != unknownProto && len(ranges) > 0 && !inRanges(ranges, p.port) {
		return never
	}
	return maybe
}

// effect is what a rule does to the traversal of a chain.
type effect int

const (
	continues effect = iota
	passes           // accepts the packet, or decides in a way that weft cannot follow
	refuses
	returns
	jumps
	goesTo
)

// step is a rule, evaluated for one packet: whether it applies, and what it then does.
type step struct {
	applies     certainty
	effect      effect
	targetChain string // the target of a jump or goto

	// it depends on a set that is not read, so usualEffect assumes that it applies unless it refuses
	presumed      bool
	unconditional bool // it applies to every packet
}

// require adds a condition to the rule. The least certain one decides whether it applies.
func (s *step) require(condition certainty) { s.applies = min(s.applies, condition) }

// Limits of one trace. It finds no drop beyond them.
const (
	maxTraceDepth = 16 // the kernel's limit for nftables
	maxTraceSteps = 100_000
)

// tracer follows one packet through the chains of a table.
type tracer struct {
	stepsOf    func(chain string) []step
	stepsTaken int
}

// droppedIn returns the chain that is certain to drop the packet, or "". policyDrops is whether the base chain drops
// what no rule has decided.
func (t *tracer) droppedIn(base string, policyDrops bool) string {
	result, where := t.followChain(base, 0)
	if result == returns && policyDrops {
		return base
	}
	return where
}

// usualEffect returns what a chain does with the packet if only those rules apply that are certain or presumed to:
// passes, refuses or returns. depth is the number of jumps that have led to the chain.
func (t *tracer) usualEffect(chain string, depth int) effect {
	for _, s := range t.stepsOf(chain) {
		t.stepsTaken++
		if depth > maxTraceDepth || t.stepsTaken > maxTraceSteps {
			return passes
		}
		applies := s.applies == always || s.presumed
		if !applies || s.effect == continues {
			continue
		}

		result := s.effect
		if s.effect == jumps || s.effect == goesTo {
			result = t.usualEffect(s.targetChain, depth+1)
		}

		// A set of addresses that is not read is presumed to contain the packet if it admits, but not if it blocks.
		if s.presumed && result == refuses {
			continue
		}

		// After a jump that returns, the next rule follows. After a goto, this chain returns too.
		if result != returns || s.effect != jumps {
			return result
		}
	}
	return returns
}

// acceptsAll reports whether the rules of a base chain accept each of these packets. It is false if there are none. A
// forwarded packet must be accepted whatever its protocol.
func acceptsAll(base string, packets []packet, tracerOf func(packet) *tracer) bool {
	for _, p := range packets {
		if p.isForwarded() {
			p.proto = unknownProto
		}
		if tracerOf(p).usualEffect(base, 0) != passes {
			return false
		}
	}
	return len(packets) > 0
}

// followChain returns the best outcome for the packet that a chain allows: passes if any rule may accept it, refuses if
// it must be dropped, and otherwise returns. With refuses, it also returns the name of the dropping chain. depth is the
// number of jumps that have led to the chain.
func (t *tracer) followChain(chain string, depth int) (effect, string) {
	if depth > maxTraceDepth {
		return passes, ""
	}

	// mayReturn is set once a rule that may apply would leave the chain. A later drop is then no longer certain.
	mayReturn := false
	for _, s := range t.stepsOf(chain) {
		t.stepsTaken++
		if t.stepsTaken > maxTraceSteps {
			return passes, ""
		}
		if s.applies == never || s.effect == continues {
			continue
		}

		result, decidedIn := s.effect, chain
		if s.effect == jumps || s.effect == goesTo {
			result, decidedIn = t.followChain(s.targetChain, depth+1)
		}
		switch {
		case result == passes:
			return passes, ""
		case result == returns && s.effect == jumps:
			// The called chain has not decided, so the next rule follows.
		case s.applies == maybe:
			mayReturn = mayReturn || result == returns
		case result == refuses && !mayReturn:
			return refuses, decidedIn
		default:
			return returns, ""
		}
	}
	return returns, ""
}
