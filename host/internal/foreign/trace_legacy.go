package foreign

import (
	"encoding/binary"
	"slices"
	"strings"

	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"weft/host/internal/linkname"
	"weft/host/internal/nft"
)

// legacyRule is an entry of a table of ip_tables.
type legacyRule struct {
	head, matches []byte // the fixed part, and the match extensions
	effect        effect
	targetChain   string // the target of a jump or goto
}

// tracerFactory returns a function that creates the tracer of a packet.
func (t *legacyTable) tracerFactory() func(packet) *tracer {
	chains := t.splitChains()
	return func(p packet) *tracer {
		return &tracer{stepsOf: func(chain string) (steps []step) {
			for _, r := range chains[chain] {
				steps = append(steps, step{
					applies:       t.evaluateConditions(r, p),
					effect:        r.effect,
					targetChain:   r.targetChain,
					unconditional: t.hasNoCondition(r),
				})
			}
			return steps
		}}
	}
}

// legacyHooks names the built-in chains that mesh traffic traverses.
var legacyHooks = map[int]string{hookInput: "INPUT", hookForward: "FORWARD"}

// packetsThrough returns the mesh's packets that a built-in chain filters.
func (t *legacyTable) packetsThrough(hook int, m Mesh) []packet {
	return slices.DeleteFunc(m.requiredPackets(), func(p packet) bool {
		return p.isOutgoing() || p.isIPv6() != t.ipv6 || p.isForwarded() != (hook == hookForward)
	})
}

// tracedObstacles returns the chains that are certain to drop one of the mesh's packets.
func (t *legacyTable) tracedObstacles(m Mesh) (out []Obstacle) {
	tracerOf := t.tracerFactory()
	for _, hook := range []int{hookInput, hookForward} {
		for _, p := range t.packetsThrough(hook, m) {
			if chain := tracerOf(p).droppedIn(legacyHooks[hook], t.policyDrops(hook)); chain != "" {
				out = append(out, p.iptablesObstacle(t.program(), chain))
			}
		}
	}
	return out
}

// admitsMesh reports whether the rules of a built-in chain accept the mesh's packets.
func (t *legacyTable) admitsMesh(hook int, m Mesh) bool {
	return acceptsAll(legacyHooks[hook], t.packetsThrough(hook, m), t.tracerFactory())
}

func (t *legacyTable) policyDrops(hook int) bool {
	return slices.ContainsFunc(t.parseEntries(), func(e rawEntry) bool {
		verdict, name := parseTarget(e.target)
		return e.offset == t.policyAt[hook] && name == "" && verdict == verdictDrop
	})
}

// splitChains splits the table, which the kernel stores as one list of entries, into its chains, by name.
//
// The last entry of INPUT and of FORWARD is the chain's policy. It is left out, because policyDrops reports it.
func (t *legacyTable) splitChains() map[string][]legacyRule {
	entries := t.parseEntries()
	chainAt := t.chainStarts(entries)

	// Each entry belongs to the chain that has started last.
	chains := map[string][]legacyRule{}
	current := ""
	for _, entry := range entries {
		if name, ok := chainAt[entry.offset]; ok {
			current = name
		}

		_, target := parseTarget(entry.target)
		isPolicy := entry.offset == t.policyAt[hookForward] ||
			(current == "INPUT" && entry.offset == t.policyAt[hookInput])
		if target == chainHeading || isPolicy {
			continue
		}

		rule := legacyRule{head: entry.head, matches: entry.matches}
		rule.effect, rule.targetChain = t.effectOf(entry, chainAt)
		chains[current] = append(chains[current], rule)
	}
	return chains
}

// chainHeading is the target of an entry that is no rule, but holds the name of the user's chain that follows it.
const chainHeading = "ERROR"

// chainStarts returns the names of the chains by the offset of their first entry. t is a table filter, which in the
// kernel has all three built-in chains. Should their offsets coincide nevertheless, FORWARD wins.
func (t *legacyTable) chainStarts(entries []rawEntry) map[uint32]string {
	chainAt := map[uint32]string{
		t.firstRuleAt[hookInput]:  "INPUT",
		t.firstRuleAt[hookOutput]: "OUTPUT", // only marks where the chain before it ends
	}
	chainAt[t.firstRuleAt[hookForward]] = "FORWARD"

	for _, e := range entries {
		if _, name := parseTarget(e.target); name == chainHeading {
			chainAt[e.nextOffset], _, _ = strings.Cut(string(e.target[targetSize:]), "\x00")
		}
	}
	return chainAt
}

// effectOf returns what an entry does with a packet that it matches, and for a jump or goto the chain that it leads to.
func (t *legacyTable) effectOf(entry rawEntry, chainAt map[uint32]string) (_ effect, targetChain string) {
	// The target is either a named extension, or a verdict. One that is not negative is the offset to continue at.
	verdict, extension := parseTarget(entry.target)
	switch {
	case extension != "":
		return targetEffect(extension), ""
	case verdict == verdictDrop:
		return refuses, ""
	case verdict == verdictReturn:
		return returns, ""
	case verdict < 0:
		return passes, ""
	case uint32(verdict) == entry.nextOffset:
		return continues, ""
	case t.isGoto(entry.head):
		return goesTo, chainAt[uint32(verdict)]
	}
	return jumps, chainAt[uint32(verdict)]
}

// rawEntry is an entry with its offset, and that of the next one.
type rawEntry struct {
	offset, nextOffset    uint32
	head, matches, target []byte
}

// parseEntries returns the entries up to the first malformed one.
func (t *legacyTable) parseEntries() (all []rawEntry) {
	size, targetAt := entrySize, entryTarget
	if t.ipv6 {
		size, targetAt = entrySize6, entryTarget6
	}

	for at := 0; at+size <= len(t.blob); {
		e := t.blob[at:]
		// An entry states where its target starts, and its own length. The match extensions lie between the fixed part
		// and the target.
		target := int(binary.NativeEndian.Uint16(e[targetAt:]))
		length := int(binary.NativeEndian.Uint16(e[targetAt+2:]))
		if target < size || target+targetSize > length || length > len(e) {
			break
		}
		all = append(all, rawEntry{uint32(at), uint32(at + length), e[:size], e[size:target], e[target:length]})
		at += length
	}
	return all
}

func (t *legacyTable) isGoto(head []byte) bool {
	if t.ipv6 {
		return head[entryInverse6-1]&0x04 != 0 // IP6T_F_GOTO
	}
	return head[entryFlags]&0x02 != 0 // IPT_F_GOTO
}

// requiresWeftInterface reports whether a rule requires one of weft's interfaces as the incoming one.
func (t *legacyTable) requiresWeftInterface(r legacyRule) bool {
	const invertIn = 0x01
	c := t.ipv4Head(r.head)
	return strings.HasPrefix(string(c[entryIn:]), linkname.Prefix) && c[entryInverse]&invertIn == 0
}

// hasNoCondition reports whether a rule applies to every packet. It may have a comment.
func (t *legacyTable) hasNoCondition(r legacyRule) bool {
	return slices.Max(t.ipv4Head(r.head)[:entryInverse+1]) == 0 && isEmptyOrComment(r.matches)
}

// isEmptyOrComment reports whether the match extensions of a rule are at most a comment, which matches every packet.
func isEmptyOrComment(matches []byte) bool {
	if len(matches) < targetSize {
		return true
	}
	_, name := parseTarget(matches)
	return name == "comment" && int(binary.NativeEndian.Uint16(matches)) == len(matches)
}

// evaluateConditions is a step in finding out whether iptables-legacy is certain to drop mesh traffic, which weft then
// reports. It returns whether p meets all conditions of a rule: never, maybe or always. p is a sample, so some of its
// bits may be unknown. The least certain condition decides.
func (t *legacyTable) evaluateConditions(rule legacyRule, p packet) certainty {
	// An administrator who admits only some ports from weft's interfaces filters the mesh on purpose, which needs no
	// report. With an unknown protocol and port, such a rule may apply, so a later drop is not certain.
	if t.requiresWeftInterface(rule) {
		p.proto = unknownProto
	}

	byExtensions, wellFormed := t.evaluateExtensions(rule.matches, p)
	if !wellFormed {
		return maybe
	}
	return min(t.evaluateHead(rule.head, p), byExtensions)
}

// evaluateHead returns whether p meets the conditions in a rule's fixed part: on addresses, interfaces and protocol.
func (t *legacyTable) evaluateHead(head []byte, p packet) certainty {
	const invertIn, invertOut, invertSource, invertDest, invertProto = 0x01, 0x02, 0x08, 0x10, 0x40
	addrLen, invertFlags := 4, head[entryInverse]
	if t.ipv6 {
		addrLen, invertFlags = 16, head[entryInverse6]
	}

	// Read the fields of the rule's fixed part, a struct ipt_ip or ip6t_ip6, in their order.
	rest := head
	next := func(n int) (field []byte) {
		field, rest = rest[:n], rest[n:]
		return field
	}
	const nameLen = unix.IFNAMSIZ
	source, dest, sourceMask, destMask := next(addrLen), next(addrLen), next(addrLen), next(addrLen)
	in, out, inMask, outMask := next(nameLen), next(nameLen), next(nameLen), next(nameLen)
	ruleProto := binary.NativeEndian.Uint16(next(2))

	// equals evaluates the condition that a field of the packet has a value, in the bits of mask. Both have the
	// same length, so startsWith compares all of it.
	equals := func(field partialValue, value, mask []byte, invertFlag byte) certainty {
		wanted := knownBytes(value...).masked(mask).value
		return field.masked(mask).startsWith(wanted).invertedIf(invertFlags&invertFlag != 0)
	}
	result := min(
		equals(addressIn(p.source), source, sourceMask, invertSource),
		equals(addressIn(p.dest), dest, destMask, invertDest),
		equals(knownBytes(nft.IfName(p.inName)...), in, inMask, invertIn),
		equals(knownBytes(nft.IfName(p.outName)...), out, outMask, invertOut),
	)

	switch {
	case ruleProto == 0: // any protocol
	case p.proto == unknownProto:
		result = min(result, maybe)
	default:
		result = min(result, certaintyOf(ruleProto == uint16(p.proto)).invertedIf(invertFlags&invertProto != 0))
	}
	if !t.ipv6 && head[entryFlags]&0x01 != 0 { // IPT_F_FRAG: the rule tests for fragments
		result = min(result, maybe)
	}
	return result
}

// evaluateExtensions returns whether p meets all match extensions of a rule, such as "-m tcp".
func (t *legacyTable) evaluateExtensions(matches []byte, p packet) (result certainty, wellFormed bool) {
	family := xt.TableFamily(unix.NFPROTO_IPV4)
	if t.ipv6 {
		family = unix.NFPROTO_IPV6
	}

	// Each has the same header as a target, so parseTarget can read it: its length, its name, and in the last byte its
	// revision.
	result = always
	for m := matches; len(m) >= targetSize; {
		length := int(binary.NativeEndian.Uint16(m))
		if length < targetSize || length > len(m) {
			return maybe, false
		}
		_, name := parseTarget(m[:length])
		revision := uint32(m[targetSize-1])
		// A malformed match counts as unknown.
		info, _ := xt.Unmarshal(name, family, revision, m[targetSize:length])
		result = min(result, p.meetsExtension(name, info))
		m = m[length:]
	}
	return result, true
}
