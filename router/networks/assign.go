package networks

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"iter"
	"maps"
	"net/netip"
	"slices"

	"weft/api"
	"weft/internal/prefixes"
	"weft/mesh"
	"weft/peer"
	"weft/router/payload"
)

// Space describes the addresses from which subnets are assigned.
type Space struct {
	Range   netip.Prefix   // the mesh's IPv4 range
	Default netip.Prefix   // its default subnet
	InUse   []netip.Prefix // subnets of containers and networks on any host
	// Occupied reports whether containers of wider subnets have addresses in a subnet.
	Occupied func(netip.Prefix) bool
	// Reachable are the parts of Range whose owner is this host or a reachable one.
	Reachable []netip.Prefix
	// Reserved are the subnets that were assigned to networks, which may have been removed since.
	Reserved []payload.Network
	// Spare yields the subnets to reuse, best first. It is nil, except for the arbiter.
	Spare iter.Seq[netip.Prefix]

	retained func() []Retained // may be nil
}

// Assign returns the subnet for a Docker network that was created without one. It may wait seconds for other hosts.
func (t *Tracker) Assign(name string) (netip.Prefix, error) {
	subnet, err := t.chooseSubnet(name)
	if err != nil {
		return subnet, err
	}
	return subnet, t.checkLocal(name, subnet)
}

// chooseSubnet picks a network's subnet. A host that has just failed still counts as alive, so chooseSubnet probes the
// main owner of a new subnet, and chooses again without each host that does not respond.
func (t *Tracker) chooseSubnet(name string) (netip.Prefix, error) {
	choice := subnetChoice{Tracker: t, name: name, responded: map[peer.ID]bool{t.opts.Self: true}}
	choice.space, choice.owned = t.reachableSpace()

	for ruledOut := 0; ; ruledOut++ {
		registry := t.Registry()
		subnet, err := registry.Assign(name, choice.space)
		// There is nothing to probe if the subnet is the one that the name already has in the mesh.
		if err != nil || registry.subnetOf(name).IsValid() || ruledOut == maxProbes {
			return subnet, err
		}

		if ruledOut == 0 && choice.needsArbiter(subnet) {
			arbitrated, reached := choice.askArbiter()
			if !reached {
				continue
			}
			// Another host may have announced the network during the call.
			if announced := t.Registry().subnetOf(name); announced.IsValid() {
				return announced, nil
			}
			subnet = cmp.Or(arbitrated, subnet)
		}

		if choice.probeMainOwner(subnet) {
			return subnet, nil
		}
	}
}

// subnetChoice is what chooseSubnet knows of the hosts that could supply a new network.
type subnetChoice struct {
	*Tracker
	name      string
	space     Space
	owned     map[peer.ID][]netip.Prefix // by the hosts that are alive, and not ruled out
	responded map[peer.ID]bool           // the hosts that need no probe
}

// needsArbiter reports whether the arbiter should choose instead of this host. A recreated network takes its reserved
// subnet without asking. Hosts usually agree on that subnet, but one that was away has another history, so two
// connected hosts that recreate a network at the same time can split it. Asking every time would prevent that, but
// would cause false warnings in a mesh in which a host is off.
func (c *subnetChoice) needsArbiter(ownChoice netip.Prefix) bool {
	recreated := payload.Network{Name: c.name, Subnet: ownChoice, Assigned: true}
	return !slices.Contains(c.space.Reserved, recreated)
}

// askArbiter returns the arbiter's choice, which is invalid if it is unusable. It rules out a silent arbiter.
func (c *subnetChoice) askArbiter() (subnet netip.Prefix, reached bool) {
	arbiter := mainOwner(c.owned, c.space.Range)
	subnet, answered := c.queryArbiter(arbiter, c.name, c.space)
	if !answered && arbiter != c.opts.Self {
		c.ruleOut(arbiter)
		return netip.Prefix{}, false
	}

	c.responded[arbiter] = true
	return subnet, true
}

// probeMainOwner reports whether a subnet can stay the choice. If not, it rules out the host that owns most of it.
func (c *subnetChoice) probeMainOwner(subnet netip.Prefix) bool {
	// A subnet of which no reachable host owns a part is the last resort already, so a probe would change nothing.
	if countWithin(c.space.Reachable, subnet) == 0 {
		return true
	}

	owner := mainOwner(c.owned, subnet)
	if c.responded[owner] || c.addresses.Responds(owner) {
		return true
	}
	c.ruleOut(owner)
	return false
}

func (c *subnetChoice) ruleOut(id peer.ID) {
	delete(c.owned, id)
	c.space.Reachable = slices.Concat(slices.Collect(maps.Values(c.owned))...)
}

// maxProbes lets a host that has just been cut off rule out every keeper, within Docker's time limit.
const maxProbes = 3

// reachableSpace returns the Space to assign from, and the parts of the range that this host and each live one own.
func (t *Tracker) reachableSpace() (Space, map[peer.ID][]netip.Prefix) {
	owned := map[peer.ID][]netip.Prefix{t.opts.Self: t.opts.State.OwnedBy(t.opts.Self)}
	members, _ := t.opts.State.Members()
	for _, h := range members {
		if h.Liveness == mesh.Alive {
			owned[h.ID] = t.opts.State.OwnedBy(h.ID)
		}
	}

	space := t.currentSpace()
	space.Reserved, space.Reachable = t.current.Load().reserved, slices.Concat(slices.Collect(maps.Values(owned))...)
	occupiedHere, elsewhere := space.Occupied, t.occupiedElsewhere()
	space.Occupied = func(p netip.Prefix) bool { return elsewhere[p] || occupiedHere(p) }
	space.retained = t.Retained
	return space, owned
}

// mainOwner returns the host that owns most of a prefix; among equals, the one with the lowest ID.
func mainOwner(owned map[peer.ID][]netip.Prefix, p netip.Prefix) (owner peer.ID) {
	most := int64(-1)
	for id, blocks := range owned {
		n := countWithin(blocks, p)
		winsTie := n == most && id.Compare(owner) < 0
		if n > most || winsTie {
			owner, most = id, n
		}
	}
	return owner
}

// Assign returns the subnet for a network that was created without one: the subnet that its name has on any host, or
// else a free one. It is the pure part of [Tracker.Assign].
func (r Registry) Assign(name string, space Space) (netip.Prefix, error) {
	const explicit = "create the network with --subnet"
	if !(payload.Network{Name: name, Subnet: space.Range}).Valid() {
		return netip.Prefix{}, api.BadRequest(explicit,
			"a network without a subnet needs a printable name of at most %d bytes", payload.MaxNetworkName)
	}

	if subnet := r.subnetOf(name); subnet.IsValid() {
		return subnet, nil
	}

	if subnet, ok := r.newSubnetSearch(name, space).bestSubnet(); ok {
		return subnet, nil
	}

	return netip.Prefix{}, api.Conflict("remove unused networks, or "+explicit,
		"the mesh's range %v has no free /%d subnet for the network %s%s",
		space.Range, subnetBits(space.Range), name, space.describeRetained())
}

// subnetSearch is the search for the subnet of a new network.
type subnetSearch struct {
	name              string
	space             Space
	reservedForName   netip.Prefix   // zero if none is
	reservedForOthers []netip.Prefix // reserved for other names
	// taken are the subnets that the new one must not overlap.
	taken []netip.Prefix
}

// newSubnetSearch prepares the search for a new network's subnet, by collecting the subnets to avoid. Those that are
// taken are ruled out. Those that are merely reserved, so that a network gets the same one when it is created again,
// are a last resort for any other name.
func (r Registry) newSubnetSearch(name string, space Space) subnetSearch {
	search := subnetSearch{name: name, space: space}
	for _, n := range space.Reserved {
		if n.Name == name {
			search.reservedForName = n.Subnet
		} else {
			search.reservedForOthers = append(search.reservedForOthers, n.Subnet)
		}
	}

	for _, p := range space.InUse {
		// What remains in the name's own subnet, such as a client of an older gateway, belongs to this network.
		if p != search.reservedForName {
			search.taken = append(search.taken, p)
		}
	}
	search.taken = append(search.taken, space.Default)
	for _, n := range r.distinctNetworks() {
		search.taken = append(search.taken, n.Subnet)
	}

	// A subnet as wide as the range contains every candidate, and so cannot exclude any. Space.Occupied covers its
	// addresses instead.
	search.taken = slices.DeleteFunc(search.taken, func(p netip.Prefix) bool { return p.Bits() <= space.Range.Bits() })
	return search
}

// bestSubnet returns the subnet that is reserved for the name, or else a spare one, or else the most available
// candidate.
func (s subnetSearch) bestSubnet() (subnet netip.Prefix, ok bool) {
	available := newAvailability(s.space, slices.Concat(s.taken, s.reservedForOthers))
	if s.reservedForName.IsValid() && available.hasReserve(s.reservedForName) && s.isFree(s.reservedForName) {
		return s.reservedForName, true
	}
	if s.space.Spare != nil {
		for p := range s.space.Spare {
			if available.isPreferred(p) && s.isFree(p) {
				return p, true
			}
		}
	}

	if subnet, ok = s.firstFree(available.isPreferred); ok {
		return subnet, true
	}
	// A network that waits for an unreachable owner is better than one that leaves the default subnet nothing.
	if subnet, ok = s.firstFree(available.isUnreachable); ok {
		return subnet, true
	}
	return s.firstFree(netip.Prefix.IsValid)
}

// firstFree returns the first free subnet for which fits returns true. The one that is reserved for the name comes
// first, and those reserved for other names last.
func (s subnetSearch) firstFree(fits func(netip.Prefix) bool) (subnet netip.Prefix, ok bool) {
	usable := func(p netip.Prefix) bool { return fits(p) && s.isFree(p) }
	if s.reservedForName.IsValid() && usable(s.reservedForName) {
		return s.reservedForName, true
	}

	for p := range candidates(s.name, s.space.Range) {
		if !s.isReserved(p) && usable(p) {
			return p, true
		}
	}
	for p := range candidates(s.name, s.space.Range) {
		if s.isReserved(p) && usable(p) {
			return p, true
		}
	}
	return netip.Prefix{}, false
}

func (s subnetSearch) isReserved(p netip.Prefix) bool {
	return slices.ContainsFunc(s.reservedForOthers, p.Overlaps)
}

func (s subnetSearch) isFree(p netip.Prefix) bool {
	return !slices.ContainsFunc(s.taken, p.Overlaps) && !s.space.Occupied(p)
}

// describeRetained returns a clause that names the subnets that removed hosts keep in use, or "" if there are none.
func (s Space) describeRetained() string {
	var held []string
	if s.retained != nil {
		for _, r := range s.retained() {
			held = append(held, fmt.Sprintf("%v (%s)", r.Subnet, r.Host))
		}
	}

	if len(held) == 0 {
		return ""
	}
	return "; removed hosts of release 0.5.0 or earlier still hold " + listSorted(held)
}

// subnetBits returns the prefix length of assigned subnets: /22 in the default range, /24 in a /14 to
// /20, and a sixteenth of smaller ranges.
func subnetBits(whole netip.Prefix) int {
	return min(max(min(max(whole.Bits()+10, 22), 24), whole.Bits()+4), 30)
}

// candidates yields every assignable subnet of a range, in an order that depends only on the name.
//
// The order avoids containers of the default subnet, including stopped ones that other hosts do not know of. The top
// quarter of the range comes last, because hosts get their grants from there. Odd-numbered subnets come first, because
// the owner of a large aligned block allocates from its start.
func candidates(name string, whole netip.Prefix) iter.Seq[netip.Prefix] {
	return func(yield func(netip.Prefix) bool) {
		bits := subnetBits(whole)
		if bits <= whole.Bits() {
			return
		}

		// The subnets are numbered from 0, and counted in pairs of an even and an odd one.
		sum, first := sha256.Sum256([]byte(name)), whole.Addr().As4()
		start := binary.BigEndian.Uint32(sum[:])
		pairs := uint32(1) << (bits - whole.Bits() - 1)
		lowerPairs := pairs - pairs/4

		// The four parts are the odd and then the even subnets of the lower three quarters, and then those of the top
		// quarter. Within each part, the name's hash selects the starting point.
		for _, part := range []struct{ from, pairs, odd uint32 }{
			{0, lowerPairs, 1},
			{0, lowerPairs, 0},
			{lowerPairs, pairs - lowerPairs, 1},
			{lowerPairs, pairs - lowerPairs, 0},
		} {
			for i := range part.pairs {
				subnetNumber := (part.from+(start%part.pairs+i)%part.pairs)*2 + part.odd
				var a [4]byte
				binary.BigEndian.PutUint32(a[:], binary.BigEndian.Uint32(first[:])+subnetNumber<<(32-bits))
				if !yield(netip.PrefixFrom(netip.AddrFrom4(a), bits)) {
					return
				}
			}
		}
	}
}

// Suggest returns a subnet of a prefix length that a user could choose: one that overlaps none of inUse, and for which
// empty returns true. It searches briefly, downwards from the top quarter of the range: that quarter holds the hosts'
// grants, and the first host allocates from the bottom. The result is invalid if it finds none.
func Suggest(bits int, whole netip.Prefix, inUse []netip.Prefix, empty func(netip.Prefix) bool) netip.Prefix {
	const tries = 16
	// next starts at the bottom of the top quarter, and moves down by one subnet for each try.
	a := whole.Addr().As4()
	next := uint64(binary.BigEndian.Uint32(a[:])) + prefixes.Size(whole)
	size := uint64(1) << (32 - bits)
	count := prefixes.Size(whole) / size
	next -= count / 4 * size

	for range min(tries, count-count/4) {
		next -= size
		binary.BigEndian.PutUint32(a[:], uint32(next))
		p := netip.PrefixFrom(netip.AddrFrom4(a), bits)
		taken := func(o netip.Prefix) bool { return o.Overlaps(p) && o.Bits() > whole.Bits() }
		if !slices.ContainsFunc(inUse, taken) && empty(p) {
			return p
		}
	}
	return netip.Prefix{}
}
