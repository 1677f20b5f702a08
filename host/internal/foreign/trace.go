package foreign

import (
	"net/netip"
	"slices"

	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"weft/host/internal/linkname"
)

// packet stands for a class of mesh traffic.
type packet struct {
	inName, outName string       // interface names; out is empty for a packet to this host, and in for one from it
	source, dest    netip.Prefix // the addresses can be any of these
	proto           uint8        // 0: unknown, like the port
	port            uint16       // destination port
	untracked       bool         // it bypasses conntrack; otherwise it does that or opens a connection
	isNew           bool         // it is certain to open a tracked connection
	keepsDest       bool         // no DNAT applies to it
}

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

// requiredPackets returns the traffic that the mesh depends on.
func (m Mesh) requiredPackets() []packet {
	const bridge, tunnel = linkname.Bridge, linkname.Tunnel
	server := netip.MustParsePrefix(dnsAddress + "/32")
	all := []packet{{inName: bridge, source: m.IPv4, dest: server, proto: unix.IPPROTO_UDP, port: 53}}
	if m.Control.IsValid() {
		all = append(all,
			packet{inName: tunnel, source: m.Control, dest: m.Control, proto: unix.IPPROTO_TCP, port: m.GossipPort})
		all = append(all, packet{outName: tunnel, source: m.Control, dest: m.Control})
	}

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

// partialValue is a value of which only the bits in known are known. The zero field is entirely unknown.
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
func (f partialValue) masked(mask []byte) partialValue {
	if len(mask) > len(f.value) {
		return partialValue{}
	}
	out := partialValue{make([]byte, len(mask)), make([]byte, len(mask))}
	for i, m := range mask {
		out.value[i] = f.value[i] & m
		out.knownBits[i] = f.knownBits[i] | ^m
	}
	return out
}

// startsWith compares the first bytes of the field.
func (f partialValue) startsWith(value []byte) certainty {
	if len(value) > len(f.value) {
		return maybe
	}

	result := always
	for i, b := range value {
		if (b^f.value[i])&f.knownBits[i] != 0 {
			return never
		}
		if f.knownBits[i] != 0xff {
			result = maybe
		}
	}
	return result
}

// meetsExtension evaluates a match extension of iptables.
func (p packet) meetsExtension(name string, info xt.InfoAny) certainty {
	if name == "comment" {
		return always
	}

	if c, ok := info.(*xt.ConntrackMtinfo3); ok {
		const isNew, isUntracked = 1 << 3, 1 << 8 // linux/netfilter/xt_conntrack.h
		onlyState := c.MatchFlags&^uint16(xt.ConntrackStateAlias) == uint16(xt.ConntrackState)
		if p.isNew && onlyState {
			return certaintyOf(c.StateMask&isNew != 0).invertedIf(c.InvertFlags != 0)
		}

		hasState := c.MatchFlags&uint16(xt.ConntrackState) != 0 && c.InvertFlags == 0
		states := uint16(isNew | isUntracked)
		if p.untracked {
			states = isUntracked
		}
		if hasState && c.StateMask&states == 0 {
			return never
		}
	}

	ranges := extensionPorts(name, info)
	if p.proto != 0 && len(ranges) > 0 && !inRanges(ranges, p.port) {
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

// step is a rule, evaluated for one packet.
type step struct {
	applies     certainty
	effect      effect
	targetChain string // the target of a jump or goto

	presumed      bool // it may apply, and usualEffect assumes so unless the packet would then be refused
	unconditional bool // it applies to every packet
}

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

// usualEffect returns what a chain does with the packet if only the rules apply that are certain or presumed to.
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
		if s.presumed && result == refuses {
			continue
		}
		if result != returns || s.effect != jumps {
			return result
		}
	}
	return returns
}

// acceptsAll reports whether the rules of a base chain accept each of these packets, of which there must be one. For a
// forwarded packet, they must do so whatever its protocol.
func acceptsAll(base string, packets []packet, tracerOf func(packet) *tracer) bool {
	for _, p := range packets {
		if p.isForwarded() {
			p.proto = 0
		}
		if tracerOf(p).usualEffect(base, 0) != passes {
			return false
		}
	}
	return len(packets) > 0
}

// followChain returns passes if a chain may accept the packet, refuses and the deciding chain if it must drop it, and
// otherwise returns.
func (t *tracer) followChain(chain string, depth int) (effect, string) {
	if depth > maxTraceDepth {
		return passes, ""
	}

	mayReturn := false
	for _, s := range t.stepsOf(chain) {
		t.stepsTaken++
		if t.stepsTaken > maxTraceSteps {
			return passes, ""
		}
		if s.applies == never || s.effect == continues {
			continue
		}

		result, where := s.effect, chain
		if s.effect == jumps || s.effect == goesTo {
			result, where = t.followChain(s.targetChain, depth+1)
		}
		switch {
		case result == passes:
			return passes, ""
		case result == returns && s.effect == jumps: // continue with the next rule
		case s.applies == maybe:
			mayReturn = mayReturn || result == returns
		case result == refuses && !mayReturn:
			return refuses, where
		default:
			return returns, ""
		}
	}
	return returns, ""
}
