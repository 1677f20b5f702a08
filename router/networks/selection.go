package networks

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"weft/internal/bools"
	"weft/internal/prefixes"
	"weft/ipam"
	"weft/router/payload"
)

// Address is an address of this host.
type Address struct {
	ipam.Allocation
	Holder string // the name of the workload or client that has the address
	// OnDocker is set if Docker has requested the address. Network is then the name of its Docker network, if known.
	OnDocker bool
	Network  string
	Moved    bool // that network has given up the address's subnet
	Active   bool // its holder is running or starting
}

// Misplaced is an address that stays disconnected, because it would reach a network that it was not allocated for.
type Misplaced struct {
	Address
	For   string          // the network that it was allocated for; empty for a wider subnet, such as the default one
	Rival payload.Network // the network that has its subnet now; zero if there is none
}

// conflicts reports whether two networks with different names have the same subnet, and weft assigned it to at least
// one. Networks for which the user chose the same subnet do not conflict: they are one network.
func conflicts(a, b payload.Network) bool {
	return a.Subnet == b.Subnet && a.Name != b.Name && (a.Assigned || b.Assigned)
}

// firstConflict returns the first network in all that conflicts with n.
func firstConflict(all []payload.Network, n payload.Network) (payload.Network, bool) {
	i := slices.IndexFunc(all, func(o payload.Network) bool { return conflicts(n, o) })
	if i < 0 {
		return payload.Network{}, false
	}
	return all[i], true
}

func hasName(all []payload.Network, name string) bool {
	return slices.ContainsFunc(all, func(n payload.Network) bool { return n.Name == name })
}

// bySubnet indexes networks by subnet, with each name once.
type bySubnet map[netip.Prefix][]payload.Network

func (b bySubnet) add(n payload.Network) {
	if !hasName(b[n.Subnet], n.Name) {
		b[n.Subnet] = append(b[n.Subnet], n)
	}
}

// subnetOrigins distinguishes the subnets that weft assigned from those that the user chose. The Assigned flag alone
// does not: it is set for every network that was created without --subnet, even one that got the default subnet, or the
// explicit subnet that its name has on another host.
type subnetOrigins struct {
	meshRange, defaultSubnet netip.Prefix
	explicit                 map[networkKey]bool // the networks that some host created with --subnet
}

func newSubnetOrigins(r Registry, s Space) subnetOrigins {
	o := subnetOrigins{meshRange: s.Range, defaultSubnet: s.Default, explicit: map[networkKey]bool{}}
	for _, all := range r {
		for _, n := range all {
			if !n.Assigned {
				o.explicit[networkKey{n.Name, n.Subnet}] = true
			}
		}
	}
	return o
}

// normalize returns n with Assigned set only if weft chose its subnet.
func (o subnetOrigins) normalize(n payload.Network) payload.Network {
	n.Assigned = n.Assigned && o.isAssignable(n.Subnet) && !o.explicit[networkKey{n.Name, n.Subnet}]
	return n
}

// isAssignable reports whether weft could have chosen a subnet. Networks conflict only in such subnets.
func (o subnetOrigins) isAssignable(p netip.Prefix) bool {
	return p != o.defaultSubnet && p != o.meshRange && prefixes.Contains(o.meshRange, p)
}

// indexBySubnet normalizes and indexes the networks whose subnets are assignable, and omits the others.
func (o subnetOrigins) indexBySubnet(networks ...[]payload.Network) bySubnet {
	b := bySubnet{}
	for _, all := range networks {
		for _, n := range all {
			if o.isAssignable(n.Subnet) {
				b.add(o.normalize(n))
			}
		}
	}
	return b
}

// selectionInput is the input of newSelection. Its networks come from subnetOrigins.indexBySubnet.
type selectionInput struct {
	subnetOrigins
	local         bySubnet // this host's Docker networks
	others        bySubnet // the networks that the other members announce
	addresses     []Address
	lastSelection selection
}

// selection records which network each subnet belongs to on this host, and which local addresses must therefore stay
// disconnected. It is immutable.
type selection struct {
	// networkBySubnet holds the network that this host has selected for each subnet. It ignores all networks that
	// conflict with the selected one.
	networkBySubnet map[netip.Prefix]payload.Network
	// networkByAddr holds the network that each address was allocated for. It omits Docker's addresses, whose endpoints
	// name their networks, and addresses in a subnet that has never had a name.
	networkByAddr map[netip.Prefix]payload.Network
	usedNetworks  bySubnet // the networks in which this host has, or may soon have, connected addresses
	misplaced     []Misplaced
}

// newSelection selects a network for each subnet, and then checks each local address. An address is misplaced, and so
// is refused a connection, in three cases: its Docker network has given up the subnet, its network conflicts with the
// selected one, or it was allocated for a wider subnet and lies inside an assigned one.
func newSelection(in selectionInput) selection {
	sel := selection{networkByAddr: in.recordedNetworks(), usedNetworks: bySubnet{}}
	sel.networkBySubnet = in.selectNetworks(sel.networkByAddr)
	// A Docker network counts as used even without containers, because one may start at any time.
	for _, all := range in.local {
		for _, n := range all {
			if !sel.excludes(n) {
				sel.usedNetworks.add(n)
			}
		}
	}

	var assigned []payload.Network
	for _, n := range sel.networkBySubnet {
		if n.Assigned {
			assigned = append(assigned, n)
		}
	}

	for _, addr := range in.addresses {
		selected, named := sel.networkBySubnet[addr.Addr.Masked()]
		network := in.networkOf(addr, sel.networkByAddr)
		enclosing := slices.IndexFunc(assigned, func(n payload.Network) bool { return isInside(addr, n.Subnet) })
		switch {
		case addr.Moved:
			sel.misplaced = append(sel.misplaced, Misplaced{Address: addr, For: addr.Network})
		case sel.excludes(network):
			sel.misplaced = append(sel.misplaced, Misplaced{Address: addr, For: network.Name, Rival: selected})
		case enclosing >= 0:
			sel.misplaced = append(sel.misplaced,
				Misplaced{Address: addr, For: network.Name, Rival: assigned[enclosing]})
		case named && !addr.OnDocker:
			// From now on, the address is tied to the selected network. Docker's addresses need no such record.
			sel.networkByAddr[addr.Addr] = selected
			sel.usedNetworks.add(selected)
		case named && addr.Active:
			sel.usedNetworks.add(selected)
		}
	}

	slices.SortFunc(sel.misplaced, func(a, b Misplaced) int { return a.Addr.Compare(b.Addr) })
	return sel
}

// isInside reports whether an address lies in subnet, although weft allocated it for a wider one.
func isInside(a Address, subnet netip.Prefix) bool {
	return !a.Claimed && a.Addr.Bits() < subnet.Bits() && subnet.Contains(a.Addr.Addr())
}

// excludes reports whether n conflicts with the network that this host has selected for its subnet.
func (s selection) excludes(n payload.Network) bool { return conflicts(n, s.networkBySubnet[n.Subnet]) }

// recordedNetworks returns the network that each local address was allocated for. Subnets are reused, so an address's
// subnet alone does not tell. The source is the last selection, which is the previous result of this computation.
//
// A known address keeps its network, and a new one belongs to the network that its subnet had then. The exception is a
// new address whose holder, such as a container, already has one in the subnet. It replaces that address and inherits
// its network, because another network may have taken the subnet while the request waited for address space.
func (in selectionInput) recordedNetworks() map[netip.Prefix]payload.Network {
	type holderSubnet struct {
		holder string
		subnet netip.Prefix
	}

	byHolder := map[holderSubnet]payload.Network{}
	for _, a := range in.addresses {
		if n, known := in.lastSelection.networkByAddr[a.Addr]; known {
			byHolder[holderSubnet{a.Container, n.Subnet}] = n
		}
	}

	byAddr := map[netip.Prefix]payload.Network{}
	for _, a := range in.addresses {
		subnet := a.Addr.Masked()
		ofReplacedAddr := byHolder[holderSubnet{a.Container, subnet}]
		n := cmp.Or(in.lastSelection.networkByAddr[a.Addr], ofReplacedAddr, in.lastSelection.networkBySubnet[subnet])
		// Networks conflict only in subnets that weft could have assigned. An address that Docker has requested needs
		// no record, because its endpoint names the network.
		if in.isAssignable(n.Subnet) && !a.OnDocker {
			byAddr[a.Addr] = n
		}
	}
	return byAddr
}

// networkOf returns the network that an address was allocated for, or zero if only its subnet is known.
func (in selectionInput) networkOf(a Address, byAddr map[netip.Prefix]payload.Network) payload.Network {
	for _, n := range in.local[a.Addr.Masked()] {
		if n.Name == a.Network {
			return n
		}
	}
	return byAddr[a.Addr]
}

// selectNetworks selects one network for each subnet. This host's Docker networks come first, so that no container is
// disconnected when a partition heals. A network in which this host has only addresses keeps the subnet while another
// member announces that network too, or while no network conflicts with it.
func (in selectionInput) selectNetworks(byAddr map[netip.Prefix]payload.Network) map[netip.Prefix]payload.Network {
	ofLocalAddrs := bySubnet{}
	for _, n := range byAddr {
		ofLocalAddrs.add(n)
	}

	// Ranks are compared element by element, and the higher one wins.
	rank := func(n payload.Network) []int {
		local := hasName(in.local[n.Subnet], n.Name)
		unchanged := in.lastSelection.networkBySubnet[n.Subnet].Name == n.Name
		return []int{
			bools.Int(local),
			bools.Int(local && unchanged),
			bools.Int(hasName(in.others[n.Subnet], n.Name)),
			bools.Int(unchanged),
			bools.Int(hasName(ofLocalAddrs[n.Subnet], n.Name)),
		}
	}

	selected := map[netip.Prefix]payload.Network{}
	for _, source := range []bySubnet{in.local, in.others, ofLocalAddrs} {
		for subnet, all := range source {
			for _, n := range all {
				best, found := selected[subnet]
				// Between equal ranks, the first name in alphabetical order wins, so that the result does not depend on
				// map order.
				if !found || cmp.Or(slices.Compare(rank(n), rank(best)), cmp.Compare(best.Name, n.Name)) > 0 {
					selected[subnet] = n
				}
			}
		}
	}
	return selected
}

// isMisplaced reports whether the selection disconnects an address.
func (s selection) isMisplaced(addr netip.Prefix) bool {
	return slices.ContainsFunc(s.misplaced, func(m Misplaced) bool { return m.Addr == addr })
}

// holdersBySubnet returns, by subnet, the holders of the connected addresses that Docker has not requested.
func (s selection) holdersBySubnet(addresses []Address) map[netip.Prefix][]string {
	held := map[netip.Prefix][]string{}
	for _, a := range addresses {
		if !a.OnDocker && !s.isMisplaced(a.Addr) {
			held[a.Addr.Masked()] = append(held[a.Addr.Masked()], a.Holder)
		}
	}
	return held
}

// useEntries returns the entries of useKind. They name the networks that this host uses a subnet for, where peers
// cannot infer that from its Docker networks: one of those is excluded, or it has none in the subnet.
func (s selection) useEntries(local bySubnet) (out []payload.Network) {
	for subnet, used := range s.usedNetworks {
		overruled := slices.ContainsFunc(local[subnet], s.excludes)
		withoutDocker := len(local[subnet]) == 0 && used[0].Assigned
		if overruled || withoutDocker {
			out = append(out, used...)
		}
	}
	return slices.DeleteFunc(out, func(n payload.Network) bool { return !n.Valid() })
}

// refusedSubnets returns the sorted subnets in which this host accepts no address of a peer. peerNetworks has the
// networks that the peer uses a subnet for.
//
// After a partition, packets flow before the oplogs have synced. So if strict is set, an assigned subnet is refused
// until the peer has announced the same name, and not only once it has announced a different name.
func (s selection) refusedSubnets(peerNetworks bySubnet, strict bool) (out []netip.Prefix) {
	for _, subnet := range slices.SortedFunc(maps.Keys(s.usedNetworks), netip.Prefix.Compare) {
		// One name in common is enough, because networks that share an explicit subnet are one network.
		agrees, disagrees, assigned := false, false, false
		theirs := peerNetworks[subnet]
		for _, n := range s.usedNetworks[subnet] {
			_, hasConflict := firstConflict(theirs, n)
			agrees = agrees || hasName(theirs, n.Name)
			disagrees = disagrees || hasConflict
			assigned = assigned || n.Assigned
		}

		needsAgreement := strict && assigned
		if !agrees && (disagrees || needsAgreement) {
			out = append(out, subnet)
		}
	}
	return out
}
