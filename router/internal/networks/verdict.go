package networks

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"weft/internal/prefixes"
	"weft/ipam"
	"weft/router/payload"
)

// Address is an address of this host.
type Address struct {
	ipam.Allocation
	Holder string // the name of what has it
	// OnDocker is set if Docker has requested the address. Network is then the name of its Docker network, if known.
	OnDocker bool
	Network  string
	Moved    bool // that network has given up the address's subnet
	Active   bool // its holder is running or starting
}

// Misplaced is an address that stays disconnected, because it would reach a network that it was not given for.
type Misplaced struct {
	Address
	For   string          // the network that it was given for; empty for a wider subnet, such as the default one
	Rival payload.Network // the network that has its subnet now; zero if there is none
}

// rivals reports whether two networks have one subnet, although the user has not chosen that for both.
func rivals(a, b payload.Network) bool {
	return a.Subnet == b.Subnet && a.Name != b.Name && (a.Assigned || b.Assigned)
}

// rivalIn returns the first of some networks that is a rival of n.
func rivalIn(all []payload.Network, n payload.Network) (payload.Network, bool) {
	i := slices.IndexFunc(all, func(o payload.Network) bool { return rivals(n, o) })
	if i < 0 {
		return payload.Network{}, false
	}
	return all[i], true
}

func hasName(all []payload.Network, name string) bool {
	return slices.ContainsFunc(all, func(n payload.Network) bool { return n.Name == name })
}

// bySubnet holds networks under their subnets.
type bySubnet map[netip.Prefix][]payload.Network

func (b bySubnet) add(n payload.Network) {
	if !hasName(b[n.Subnet], n.Name) {
		b[n.Subnet] = append(b[n.Subnet], n)
	}
}

// chooser knows whether a subnet was weft's choice. A network that is created without --subnet is announced as
// Assigned even if it has only followed the explicit subnet that its name has on another host, or got the default one.
type chooser struct {
	whole, usual netip.Prefix
	explicit     map[key]bool
}

func newChooser(r Registry, s Space) chooser {
	c := chooser{whole: s.Range, usual: s.Default, explicit: map[key]bool{}}
	for _, all := range r {
		for _, n := range all {
			if !n.Assigned {
				c.explicit[key{n.Name, n.Subnet}] = true
			}
		}
	}
	return c
}

// of returns a network with Assigned set only if weft chose its subnet.
func (c chooser) of(n payload.Network) payload.Network {
	n.Assigned = n.Assigned && c.isAssignable(n.Subnet) && !c.explicit[key{n.Name, n.Subnet}]
	return n
}

// isAssignable reports whether weft could have chosen a subnet. No other has rivals.
func (c chooser) isAssignable(p netip.Prefix) bool {
	return p != c.usual && p != c.whole && prefixes.Contains(c.whole, p)
}

// index holds those of some networks whose subnets are assignable.
func (c chooser) index(networks ...[]payload.Network) bySubnet {
	b := bySubnet{}
	for _, all := range networks {
		for _, n := range all {
			if c.isAssignable(n.Subnet) {
				b.add(c.of(n))
			}
		}
	}
	return b
}

// evidence is what judge decides on. Its networks come from chooser.index.
type evidence struct {
	chooser
	local     bySubnet // this host's Docker networks
	others    bySubnet // what the other members announce
	addresses []Address
	last      verdict
}

// verdict says what each subnet means on this host, and what follows for its addresses. It is immutable.
type verdict struct {
	// meaning holds the network that a subnet stands for here. Networks that are its rivals do not exist for this host.
	meaning map[netip.Prefix]payload.Network
	// given holds the network that each address was given for. It omits Docker's addresses, which have their endpoints,
	// and those in a subnet that has had no name yet.
	given     map[netip.Prefix]payload.Network
	used      bySubnet // the networks in which this host has, or may soon have, connected addresses
	misplaced []Misplaced
}

// judge applies the rule of the package comment to this host's addresses.
func judge(e evidence) verdict {
	v := verdict{given: e.remembered(), used: bySubnet{}}
	v.meaning = e.meanings(v.given)
	for _, all := range e.local {
		for _, n := range all {
			if !v.excludes(n) {
				v.used.add(n)
			}
		}
	}
	var assigned []payload.Network
	for _, n := range v.meaning {
		if n.Assigned {
			assigned = append(assigned, n)
		}
	}
	for _, a := range e.addresses {
		meaning, named := v.meaning[a.Addr.Masked()]
		own := e.networkOf(a, v.given)
		around := slices.IndexFunc(assigned, func(n payload.Network) bool { return isInside(a, n.Subnet) })
		switch {
		case a.Moved:
			v.misplaced = append(v.misplaced, Misplaced{Address: a, For: a.Network})
		case v.excludes(own):
			v.misplaced = append(v.misplaced, Misplaced{Address: a, For: own.Name, Rival: meaning})
		case around >= 0:
			v.misplaced = append(v.misplaced, Misplaced{Address: a, For: own.Name, Rival: assigned[around]})
		case named && !a.OnDocker:
			v.given[a.Addr] = meaning
			v.used.add(meaning)
		case named && a.Active:
			v.used.add(meaning)
		}
	}
	slices.SortFunc(v.misplaced, func(a, b Misplaced) int { return a.Addr.Compare(b.Addr) })
	return v
}

// isInside reports whether weft chose an address for a wider subnet than one that contains it.
func isInside(a Address, subnet netip.Prefix) bool {
	return !a.Claimed && a.Addr.Bits() < subnet.Bits() && subnet.Contains(a.Addr.Addr())
}

// excludes reports whether a network's subnet means a rival on this host.
func (v verdict) excludes(n payload.Network) bool { return rivals(n, v.meaning[n.Subnet]) }

// remembered returns the networks that the addresses were given for, as far as the last verdict tells. A new address
// was requested by a name of that time, unless its holder already has one in the subnet. It then replaces that one, and
// the subnet may have changed its meaning while the request waited for address space.
func (e evidence) remembered() map[netip.Prefix]payload.Network {
	type place struct {
		holder string
		subnet netip.Prefix
	}
	joined := map[place]payload.Network{}
	for _, a := range e.addresses {
		if n, known := e.last.given[a.Addr]; known {
			joined[place{a.Container, n.Subnet}] = n
		}
	}
	given := map[netip.Prefix]payload.Network{}
	for _, a := range e.addresses {
		subnet := a.Addr.Masked()
		n := cmp.Or(e.last.given[a.Addr], joined[place{a.Container, subnet}], e.last.meaning[subnet])
		if e.isAssignable(n.Subnet) && !a.OnDocker {
			given[a.Addr] = n
		}
	}
	return given
}

// networkOf returns the network that an address was given for, or zero if it is known only by its subnet.
func (e evidence) networkOf(a Address, given map[netip.Prefix]payload.Network) payload.Network {
	for _, n := range e.local[a.Addr.Masked()] {
		if n.Name == a.Network {
			return n
		}
	}
	return given[a.Addr]
}

// meanings chooses one network for each subnet. This host's Docker networks come first, so that a partition's end stops
// no container. An address without one keeps its network only while another member has that too, or no rival exists.
func (e evidence) meanings(given map[netip.Prefix]payload.Network) map[netip.Prefix]payload.Network {
	held := bySubnet{}
	for _, n := range given {
		held.add(n)
	}
	rank := func(n payload.Network) []int {
		local, unchanged := hasName(e.local[n.Subnet], n.Name), e.last.meaning[n.Subnet].Name == n.Name
		return []int{
			count(local),
			count(local && unchanged),
			count(hasName(e.others[n.Subnet], n.Name)),
			count(unchanged),
			count(hasName(held[n.Subnet], n.Name)),
		}
	}
	meaning := map[netip.Prefix]payload.Network{}
	for _, source := range []bySubnet{e.local, e.others, held} {
		for subnet, all := range source {
			for _, n := range all {
				best, found := meaning[subnet]
				if !found || cmp.Or(slices.Compare(rank(n), rank(best)), cmp.Compare(best.Name, n.Name)) > 0 {
					meaning[subnet] = n
				}
			}
		}
	}
	return meaning
}

func count(b bool) int {
	if b {
		return 1
	}
	return 0
}

// isMisplaced reports whether the verdict disconnects an address.
func (v verdict) isMisplaced(addr netip.Prefix) bool {
	return slices.ContainsFunc(v.misplaced, func(m Misplaced) bool { return m.Addr == addr })
}

// holders returns, by subnet, the names of what has a connected address that Docker has not requested.
func (v verdict) holders(addresses []Address) map[netip.Prefix][]string {
	held := map[netip.Prefix][]string{}
	for _, a := range addresses {
		if !a.OnDocker && !v.isMisplaced(a.Addr) {
			held[a.Addr.Masked()] = append(held[a.Addr.Masked()], a.Holder)
		}
	}
	return held
}

// uses returns the entries of useKind: what this host uses a subnet for, where its Docker networks do not tell.
func (v verdict) uses(local bySubnet) (out []payload.Network) {
	for subnet, used := range v.used {
		overruled := slices.ContainsFunc(local[subnet], v.excludes)
		withoutDocker := len(local[subnet]) == 0 && used[0].Assigned
		if overruled || withoutDocker {
			out = append(out, used...)
		}
	}
	return slices.DeleteFunc(out, func(n payload.Network) bool { return !n.Valid() })
}

// refused returns the sorted subnets in which this host accepts no address of a peer. theirs returns what the peer uses
// a subnet for.
//
// After a partition, packets flow before the oplogs have synced. So if strict is set, an assigned subnet is refused
// until the peer has announced the same name, and not only once it has announced another.
func (v verdict) refused(theirs func(netip.Prefix) []payload.Network, strict bool) (out []netip.Prefix) {
	for _, subnet := range slices.SortedFunc(maps.Keys(v.used), netip.Prefix.Compare) {
		agrees, disagrees, assigned := false, false, false
		other := theirs(subnet)
		for _, n := range v.used[subnet] {
			_, hasRival := rivalIn(other, n)
			agrees = agrees || hasName(other, n.Name)
			disagrees = disagrees || hasRival
			assigned = assigned || n.Assigned
		}
		unproven := strict && assigned
		if !agrees && (disagrees || unproven) {
			out = append(out, subnet)
		}
	}
	return out
}
