package host

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
	"weft/internal/dualstack"
	"weft/internal/prefixes"
)

// Rules for one source go into hash sets where possible, whose lookups take constant time. The others go into
// interval sets, which reject overlapping elements, so there is one for each prefix length of the sources.
//
// Inserting or deleting an element of a set of concatenated ranges takes time linear in the set's size: emptying one
// of 16,384 took 15 s. A large set is therefore packed: its key is a single number, whose intervals the kernel keeps
// in a tree. nft(8) lists those numbers as IPv6 addresses and cannot load the listing, so small sets are not packed.
const (
	setAllowedHosts  = "allowed-hosts"  // (source, destination)
	setAllowedPorts  = "allowed-ports"  // (source, destination, protocol, port)
	setAllowedRanges = "allowed-ranges" // likewise, with ranges; "-BITS" follows
	setAllowedPacked = "allowed-packed" // likewise, packed

	maxUnpacked = 256 // elements
)

// flowKey is the type of a key that loadFlow loads.
var flowKey = []nftables.SetDatatype{
	nftables.TypeIPAddr, nftables.TypeIPAddr, nftables.TypeInetProto, nftables.TypeInetService,
}

// loadFlow loads a packet's source, destination, protocol and destination port, with one expression each.
func loadFlow() []expr.Any {
	return []expr.Any{
		nft.Network(nft.Saddr, 4, nft.Reg1),
		nft.Network(nft.Daddr, 4, unix.NFT_REG32_01),
		nft.Meta(expr.MetaKeyL4PROTO, unix.NFT_REG32_02),
		nft.Payload(expr.PayloadBaseTransportHeader, 2, 2, unix.NFT_REG32_03),
	}
}

// flowIn looks up a packet's addresses, protocol and destination port.
func flowIn(set string) nft.Match {
	return nft.Match{Needs: []string{"ip"}, Exprs: append(loadFlow(), nft.Lookup(set))}
}

// Sources returns the fewest prefixes that cover the rule's sources.
func (r AllowRule) Sources() []netip.Prefix {
	return prefixes.Between(r.FirstSource.Addr(), r.LastSource.Addr())
}

// isExact reports whether an allow rule fits a hash set.
func (r AllowRule) isExact() bool {
	return r.FirstSource == r.LastSource && (r.Proto == 0 || r.FirstPort == r.LastPort)
}

// rangeSet describes the interval set for the sources of one prefix length.
type rangeSet struct {
	prefixLen int
	packed    bool
}

// rangeSets returns the interval sets that the allow rules need, longest prefix first. Each takes one firewall rule.
func (a Access) rangeSets() (out []rangeSet) {
	// sizes counts the elements by the prefix length of their source.
	var sizes [33]int
	for _, rule := range a.Rules {
		if !rule.isExact() {
			for _, p := range rule.Sources() {
				sizes[p.Bits()]++
			}
		}
	}

	for length, size := range slices.Backward(sizes[:]) {
		if size > 0 {
			out = append(out, rangeSet{length, size > maxUnpacked})
		}
	}
	return out
}

func (r rangeSet) name() string {
	if r.packed {
		return fmt.Sprintf("%s-%d", setAllowedPacked, r.prefixLen)
	}
	return fmt.Sprintf("%s-%d", setAllowedRanges, r.prefixLen)
}

func (r rangeSet) emptySet() nft.Set {
	if r.packed {
		s := nft.NewSet(r.name(), true, nftables.TypeIP6Addr)
		s.Packed = flowKey
		return s
	}
	return nft.NewSet(r.name(), true, flowKey...)
}

// elementFor returns the element that allows one source prefix to reach the allow rule's ports.
func (r rangeSet) elementFor(rule AllowRule, source netip.Prefix) nft.Element {
	first, last := bounds(source)
	if !r.packed {
		low, high := rule.keyRange(first, last)
		return nft.Element{{Key: low, KeyEnd: high}}
	}

	// The rule of a packed set masks the source, so the prefix's first address stands for all of them.
	low, high := rule.keyRange(first, first)
	// The end is exclusive, and the last byte is padding.
	high[len(high)-1] = 1
	return nft.Element{{Key: low}, {Key: high, IntervalEnd: true}}
}

// matchFlow looks a packet up in the set. A packed key can have a range only in its last fields, so the source is
// masked to the set's prefix length.
func (r rangeSet) matchFlow() nft.Match {
	m := flowIn(r.name())
	// For ranges of "meta l4proto", nft 1.0.6 loads a conversion that recent kernels refuse.
	m.Exprs[2] = nft.Network(nft.Protocol, 1, unix.NFT_REG32_02)
	if r.packed && r.prefixLen < 32 {
		m.Exprs = slices.Insert(m.Exprs, 1, nft.Mask(net.CIDRMask(r.prefixLen, 32)...))
	}
	return m
}

// anySourceTwin returns the IPv6 twin of the unpacked set for the sources 0.0.0.0/0, if there is one. It covers all
// IPv6 sources, whereas a derived twin would cover only the mesh's. A packed set needs none: its rule masks the whole
// source.
func (s *allowSets) anySourceTwin(r dualstack.Range) []nft.Set {
	name := rangeSet{}.name()
	i := slices.IndexFunc(s.sets, func(set nft.Set) bool { return set.Name == name })
	if i < 0 || !r.IsValid() {
		return nil
	}

	// The source is the first field of each key. Widen its range to all IPv6 addresses.
	twin := s.sets[i].Twin(r)
	derived := twin.Elements
	twin.Elements = make(map[string]bool, len(derived))
	for key := range derived {
		e := nft.PartsOf(key)
		copy(e[0].Key, net.IPv6zero)
		copy(e[0].KeyEnd, net.CIDRMask(128, 128))
		twin.Put(e...)
	}
	return []nft.Set{twin}
}

// allowSets holds the nftables sets of some allow rules. Building large ones is slow, so each allowSets is derived from
// its predecessor. It is immutable.
//
// The source comes first in each key, because the kernel narrows an interval lookup field by field, and many allow
// rules share a destination.
type allowSets struct {
	allowRules []AllowRule
	rangeSets  []rangeSet
	sets       []nft.Set // setAllowedHosts, setAllowedPorts, and one for each of rangeSets
}

// updatedFor returns the sets of a's allow rules, and reuses as much of old as it can. old may be nil.
func (old *allowSets) updatedFor(a Access) *allowSets {
	if old != nil && slices.Equal(old.allowRules, a.Rules) {
		return old
	}

	next := &allowSets{allowRules: slices.Clone(a.Rules), rangeSets: a.rangeSets()}
	removed := []AllowRule(nil)
	added := next.allowRules
	if old != nil && slices.Equal(old.rangeSets, next.rangeSets) {
		// The same sets are needed as before, so copy them, and apply only the allow rules that differ.
		removed, added = trimCommon(old.allowRules, next.allowRules)
		for _, set := range old.sets {
			set.Elements = maps.Clone(set.Elements)
			next.sets = append(next.sets, set)
		}
	} else {
		// Other sets are needed, so start with empty ones, and add every allow rule.
		next.sets = []nft.Set{nft.NewSet(setAllowedHosts, false, flowKey[:2]...),
			nft.NewSet(setAllowedPorts, false, flowKey...)}
		for _, r := range next.rangeSets {
			next.sets = append(next.sets, r.emptySet())
		}
	}

	next.eachElement(removed, func(in nft.Set, e nft.Element) { delete(in.Elements, nft.KeyOf(e)) })
	next.eachElement(added, func(in nft.Set, e nft.Element) { in.Put(e...) })
	return next
}

// sameRules reports whether two states differ only in set elements. Either may be nil.
func (s *allowSets) sameRules(o *allowSets) bool {
	if s == nil || o == nil {
		return s == o
	}
	return slices.Equal(s.rangeSets, o.rangeSets)
}

// eachElement calls do with each element of some allow rules, and the set that it belongs in.
func (s *allowSets) eachElement(rules []AllowRule, do func(in nft.Set, e nft.Element)) {
	hosts, ports, ranges := s.sets[0], s.sets[1], s.sets[2:]
	for _, rule := range rules {
		// An allow rule with a range of sources or ports needs an element for each prefix of its sources, in the
		// interval set for that prefix length.
		if !rule.isExact() {
			for _, p := range rule.Sources() {
				i := slices.IndexFunc(s.rangeSets, func(r rangeSet) bool { return r.prefixLen == p.Bits() })
				do(ranges[i], s.rangeSets[i].elementFor(rule, p))
			}
			continue
		}

		// Any other allow rule is one element of a hash set. If it allows all protocols, its key has only the two
		// addresses.
		key, _ := rule.keyRange(rule.FirstSource[:], nil)
		if rule.Proto == 0 {
			do(hosts, nft.Element{{Key: key[:8]}})
		} else {
			do(ports, nft.Element{{Key: key}})
		}
	}
}

// trimCommon returns a and b without their common prefix and suffix.
func trimCommon(a, b []AllowRule) (_, _ []AllowRule) {
	for len(a) > 0 && len(b) > 0 && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	for len(a) > 0 && len(b) > 0 && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	return a, b
}

// acceptAllowed returns the rules that accept what the sets of allowSets allow.
func (a Access) acceptAllowed() []nft.Rule {
	rules := []nft.Rule{
		nft.NewRule("", flowIn(setAllowedPorts), nft.Accept),
		nft.NewRule("", nft.PairIn(nft.Saddr, nft.Daddr, setAllowedHosts), nft.Accept),
	}
	for _, r := range a.rangeSets() {
		rules = append(rules, nft.NewRule("", r.matchFlow(), nft.Accept))
	}
	return rules
}

// keyRange returns the lowest and highest key that g covers for a range of sources. Each field is padded to 4 bytes.
func (r AllowRule) keyRange(firstSource, lastSource []byte) (low, high []byte) {
	key := func(source []byte, proto uint8, port uint16) []byte {
		return slices.Concat(source, r.To[:], []byte{proto, 0, 0, 0, byte(port >> 8), byte(port), 0, 0})
	}
	if r.Proto == 0 {
		return key(firstSource, 0, 0), key(lastSource, math.MaxUint8, math.MaxUint16)
	}
	return key(firstSource, r.Proto, r.FirstPort), key(lastSource, r.Proto, r.LastPort)
}

// allowRulesIn decodes the allow rules in one set that was read from the kernel, and so is the inverse of allowSets. It
// also reads the single interval set of release 0.3.0, and returns nothing for a set of any other name or type.
func allowRulesIn(name string, have nft.KernelSet) (rules []AllowRule) {
	// The name says which key type the set must have. That of a packed set ends with the prefix length of its sources.
	var expected nft.Set
	suffix, packed := strings.CutPrefix(name, setAllowedPacked+"-")
	prefixLen, err := strconv.Atoi(suffix)
	switch {
	case name == setAllowedHosts:
		expected = nft.NewSet(name, false, flowKey[:2]...)
	case name == setAllowedPorts:
		expected = nft.NewSet(name, false, flowKey...)
	case strings.HasPrefix(name, setAllowedRanges), packed && err == nil && prefixLen >= 0 && prefixLen <= 32:
		expected = rangeSet{packed: packed}.emptySet()
	default:
		return nil
	}
	if have.Def != nft.DefOf(expected.Kernel(nil)) {
		return nil
	}

	for key := range have.Elements {
		e := nft.PartsOf(key)

		// A range is either two parts, for its start and its end, or one part with a KeyEnd. A single key is its own
		// end.
		low, high := e[0].Key, e[len(e)-1].Key
		if len(e[0].KeyEnd) > 0 {
			high = e[0].KeyEnd
		}

		// A key has the source, the destination, the protocol and the port, in 4 bytes each. The keys of
		// setAllowedHosts end after the destination.
		rule := AllowRule{To: IPv4(low[4:8]), FirstSource: IPv4(low[:4]), LastSource: IPv4(high[:4])}
		// A packed key has only the first address of its source prefix.
		if packed {
			rule.LastSource = prefixes.Last(netip.PrefixFrom(rule.FirstSource.Addr(), prefixLen)).As4()
		}
		if len(low) > 8 && low[8] != 0 {
			rule.Proto = low[8]
			rule.FirstPort, rule.LastPort = binary.BigEndian.Uint16(low[12:]), binary.BigEndian.Uint16(high[12:])
		}
		rules = append(rules, rule)
	}
	return rules
}
