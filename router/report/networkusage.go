package report

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
)

// NetworkUsage is a row of `weft networks`. A network has several rows while its hosts disagree about its subnet.
type NetworkUsage struct {
	Name       string       `json:",omitempty"` // empty for a subnet that workloads use without a network
	Subnet     netip.Prefix `json:",omitzero"`  // invalid until the network's first container starts
	IPv6Subnet netip.Prefix `json:",omitzero"`  // valid if it is dual-stack on any host
	// InUse counts the addresses that are assigned on this host, and those with a DNS name on the others.
	InUse int
	Size  int      // how many addresses can be assigned
	Hosts []string // that have the network or an address in it, as in Host.Name
	// RemovedHosts still hold the subnet, because they run release 0.5.0 or earlier. Hosts is then empty.
	RemovedHosts []string `json:",omitempty"`
}

// hostAddr is an address on a host. Two hosts can have the same one after a partition.
type hostAddr struct {
	host string
	addr netip.Addr
}

// usedAddr is an address that is in use, and its subnet.
type usedAddr struct {
	hostAddr
	subnet netip.Prefix // invalid if unknown
}

// addressesInUse lists the addresses that the report knows of, possibly more than once.
func addressesInUse(r Report) (all []usedAddr) {
	// Other hosts' addresses are known from their containers' DNS records.
	if r.DNS != nil {
		for _, e := range r.DNS.Entries {
			if e.Container != "" && e.Address.IsValid() {
				all = append(all, usedAddr{hostAddr{e.Peer, e.Address}, e.Subnet})
			}
		}
	}

	// This host also knows its nameless containers and its clients. A misplaced address is disconnected, and not in
	// use.
	addLocal := func(addrs []netip.Prefix) {
		for _, p := range addrs {
			if !slices.Contains(r.Misplaced, p) {
				all = append(all, usedAddr{hostAddr{r.Router.ID, p.Addr()}, p.Masked()})
			}
		}
	}
	for _, a := range r.Attachments {
		addLocal(a.Addresses)
	}
	for _, c := range r.Clients {
		addLocal(c.Addresses)
	}
	return all
}

// Networks returns the networks of all members and those that removed hosts retain, sorted by name and subnet. Unnamed
// subnets come last.
func Networks(r Report) []NetworkUsage {
	index := r.networkIndex()
	members := sortedMembers(r)

	type use struct {
		network Network // without a name, it stands for all networks with that subnet
		host    string
	}
	isMember := membersByID(r)
	uses := map[use]bool{}
	dualStack := map[netip.Prefix]bool{}
	all := map[Network]bool{}
	addrs := map[netip.Prefix]map[netip.Addr]bool{}

	for _, n := range index.All() {
		all[Network(n)] = true
	}
	for _, a := range addressesInUse(r) {
		if _, member := isMember[a.host]; !member || !a.subnet.IsValid() {
			continue
		}
		if addrs[a.subnet] == nil {
			addrs[a.subnet] = map[netip.Addr]bool{}
			all[Network{index.Name(a.subnet), a.subnet}] = true
		}
		addrs[a.subnet][a.addr], uses[use{Network{Subnet: a.subnet}, a.host}] = true, true
	}

	for _, p := range members {
		for _, n := range p.Networks {
			if known := index.Subnets(n.Name); !n.Subnet.IsValid() && len(known) > 0 {
				// The network's first container will get this subnet.
				n.Subnet = known[0]
			}
			all[n], uses[use{n, p.ID}] = true, true
		}
		for _, subnet := range p.DualStack {
			dualStack[subnet] = true
		}
	}

	out := []NetworkUsage{}
	for network := range all {
		usage := NetworkUsage{Name: network.Name, Subnet: network.Subnet, Hosts: []string{}}
		// The addresses in a disputed subnet are those of the network that this host connects.
		overruled := index.Name(network.Subnet) != "" && !slices.Contains(index.Subnets(network.Name), network.Subnet)
		if !overruled {
			usage.InUse = len(addrs[network.Subnet])
		}
		if network.Subnet.Addr().Is4() {
			usage.Size = max(1<<(32-network.Subnet.Bits())-2, usage.InUse)
			if dualStack[network.Subnet] {
				usage.IPv6Subnet = ipv6Subnet(r.Router.IPv6Range, network.Subnet)
			}
		}

		for _, p := range members {
			hasAddress := !overruled && uses[use{Network{Subnet: network.Subnet}, p.ID}]
			if hasAddress || uses[use{network, p.ID}] {
				usage.Hosts = append(usage.Hosts, p.displayName())
			}
		}
		out = append(out, usage)
	}

	for _, n := range r.RetainedNetworks {
		out = append(out, NetworkUsage{
			Name:         n.Name,
			Subnet:       n.Subnet,
			Size:         max(1<<(32-n.Subnet.Bits())-2, 0),
			Hosts:        []string{},
			RemovedHosts: []string{n.Host},
		})
	}

	slices.SortStableFunc(out, func(a, b NetworkUsage) int {
		return cmp.Or(cmp.Compare(cmp.Or(a.Name, "\xff"), cmp.Or(b.Name, "\xff")), a.Subnet.Compare(b.Subnet))
	})
	return out
}

// ipv6Subnet returns the counterpart of an IPv4 subnet in the mesh's /96.
func ipv6Subnet(meshRange, subnet netip.Prefix) netip.Prefix {
	b := meshRange.Addr().As16()
	copy(b[12:], subnet.Addr().AsSlice())
	return netip.PrefixFrom(netip.AddrFrom16(b), 96+subnet.Bits())
}

// RenderNetworks formats the table that `weft networks` prints.
func RenderNetworks(networks []NetworkUsage) string {
	rows := [][]string{{"NAME", "SUBNET", "IPV6", "IN USE"}}
	hosts := [][]string{{"HOSTS"}}
	for _, n := range networks {
		subnet, inUse := "unassigned", ""
		if n.Subnet.IsValid() {
			subnet, inUse = n.Subnet.String(), fmt.Sprintf("%d/%d", n.InUse, n.Size)
		}
		rows = append(rows, []string{n.Name, subnet, stringIfValid(n.IPv6Subnet), inUse})

		names := slices.Clone(n.Hosts)
		for _, name := range n.RemovedHosts {
			names = append(names, name+" (removed)")
		}
		hosts = append(hosts, names)
	}
	return renderWithLists(rows, hosts)
}
