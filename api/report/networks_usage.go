package report

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"weft/dns/directory"
)

// NetworkUsage is a row of `weft networks`. A network has several rows while its hosts disagree about its subnet.
type NetworkUsage struct {
	Name       string       `json:"Name,omitempty"`      // empty for a subnet that workloads use without a network
	Subnet     netip.Prefix `json:"Subnet,omitzero"`     // invalid until the network's first container starts
	IPv6Subnet netip.Prefix `json:"IPv6Subnet,omitzero"` // valid if it is dual-stack on any host
	// InUse counts the addresses that are assigned. On a host that has not answered, only those with a DNS name count.
	InUse int      `json:"InUse"`
	Size  int      `json:"Size"`  // how many addresses can be assigned
	Hosts []string `json:"Hosts"` // that have the network or an address in it, as in Host.Name
	// RemovedHosts still hold the subnet, because they run release 0.5.0 or earlier. Hosts is then empty.
	RemovedHosts []string `json:"RemovedHosts,omitempty"`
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

// subnetUse is what the addresses in use tell about one subnet.
type subnetUse struct {
	addrs map[netip.Addr]bool
	hosts map[string]bool // that have one of those addresses, by peer ID
}

// usesBySubnet groups the addresses that members use by their subnet. It omits those of a member that has the subnet
// only for another network than this host does, as after a partition.
func (inv Inventory) usesBySubnet(knownHere directory.Networks) map[netip.Prefix]subnetUse {
	members := membersByID(inv.Report)
	uses := map[netip.Prefix]subnetUse{}
	for _, a := range inv.addressesInUse() {
		member, isMember := members[a.host]
		if !isMember || !a.subnet.IsValid() || hasOnlyForOther(member.Networks, a.subnet, knownHere) {
			continue
		}
		if _, known := uses[a.subnet]; !known {
			uses[a.subnet] = subnetUse{addrs: map[netip.Addr]bool{}, hosts: map[string]bool{}}
		}
		uses[a.subnet].addrs[a.addr] = true
		uses[a.subnet].hosts[a.host] = true
	}
	return uses
}

// hasOnlyForOther reports whether some of a member's networks have a subnet, but this host knows it by another name.
func hasOnlyForOther(networks []Network, subnet netip.Prefix, knownHere directory.Networks) (found bool) {
	for _, n := range networks {
		if n.Subnet != subnet {
			continue
		}
		if !isSubnetOfOther(knownHere, n) {
			return false
		}
		found = true
	}
	return found
}

// Networks is [Inventory.Networks] for a report alone.
func Networks(r Report) []NetworkUsage { return Inventory{Report: r}.Networks() }

// Networks returns the rows of `weft networks`, sorted by name and subnet, with unnamed subnets last. A row is a pair
// of a name and a subnet, so hosts that disagree about either yield several rows.
func (inv Inventory) Networks() []NetworkUsage {
	r := inv.Report
	knownHere := r.networkIndex()
	members := sortedMembers(r)
	useBySubnet := inv.usesBySubnet(knownHere)

	// There is a row for each network that this host knows, and for each subnet in which addresses are in use.
	rows := map[Network]bool{}
	for _, n := range knownHere.All() {
		rows[Network(n)] = true
	}
	for subnet := range useBySubnet {
		rows[Network{knownHere.Name(subnet), subnet}] = true
	}

	// There is also one for each network that a member announces, which may disagree with this host's.
	type announcement struct {
		network Network
		host    string
	}
	announced := map[announcement]bool{}
	dualStack := map[netip.Prefix]bool{}
	for _, member := range members {
		for _, n := range member.Networks {
			// A member may have created "shop" without having started a container on it. It then announces no subnet,
			// but will get the one that "shop" has elsewhere, so it belongs in that row.
			if known := knownHere.Subnets(n.Name); !n.Subnet.IsValid() && len(known) > 0 {
				n.Subnet = known[0]
			}
			rows[n] = true
			announced[announcement{n, member.ID}] = true
		}
		for _, subnet := range member.DualStack {
			dualStack[subnet] = true
		}
	}

	// Fill in each row with its usage and its hosts.
	out := []NetworkUsage{}
	for network := range rows {
		// If a member announces "shop" with a subnet that this host knows as "blog", the addresses in it count only for
		// "blog".
		var use subnetUse
		if !isSubnetOfOther(knownHere, network) {
			use = useBySubnet[network.Subnet]
		}

		usage := NetworkUsage{Name: network.Name, Subnet: network.Subnet, InUse: len(use.addrs), Hosts: []string{}}
		// This is false for a network that has no subnet yet.
		if network.Subnet.Addr().Is4() {
			// The size omits the network and broadcast addresses, but is never shown as less than what is in use.
			usage.Size = max(assignable(network.Subnet), usage.InUse)
			if dualStack[network.Subnet] {
				usage.IPv6Subnet = r.Router.ipv6Mapping().Subnet(network.Subnet)
			}
		}
		for _, member := range members {
			if use.hosts[member.ID] || announced[announcement{network, member.ID}] {
				usage.Hosts = append(usage.Hosts, member.displayName())
			}
		}
		out = append(out, usage)
	}

	// A subnet that only a removed host keeps in use gets a row of its own.
	for _, n := range r.RetainedNetworks {
		out = append(out, NetworkUsage{
			Name:         n.Name,
			Subnet:       n.Subnet,
			Size:         assignable(n.Subnet),
			Hosts:        []string{},
			RemovedHosts: []string{n.Host},
		})
	}

	const afterAllNames = "\xff"
	slices.SortStableFunc(out, func(a, b NetworkUsage) int {
		byName := cmp.Compare(cmp.Or(a.Name, afterAllNames), cmp.Or(b.Name, afterAllNames))
		return cmp.Or(byName, a.Subnet.Compare(b.Subnet))
	})
	return out
}

// isSubnetOfOther reports whether this host's index has a network's subnet only under other names. That happens if a
// member announces "shop" with a subnet that this host knows as "blog". The addresses there then count only for "blog".
func isSubnetOfOther(index directory.Networks, n Network) bool {
	isNamed := index.Name(n.Subnet) != ""
	return isNamed && !slices.Contains(index.Subnets(n.Name), n.Subnet)
}

// assignable returns the number of addresses in an IPv4 subnet, without its network and broadcast addresses.
func assignable(subnet netip.Prefix) int { return max(1<<(32-subnet.Bits())-2, 0) }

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
