package directory

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
)

// DefaultNetwork is the name of the mesh's default subnet.
const DefaultNetwork = "weft"

// Network is a named subnet.
type Network struct {
	Name   string
	Subnet netip.Prefix
}

// Networks maps the names of the mesh's networks to their subnets and back. It is immutable, and its zero value is
// empty. Several names may share a subnet, and a name has several subnets while its hosts disagree.
type Networks struct {
	all             []Network
	nameBySubnet    map[netip.Prefix]string
	subnetsByName   map[string][]netip.Prefix // by lower-case name
	assignedSubnets []netip.Prefix
}

// NewNetworks indexes the networks of all hosts. It adds DefaultNetwork with defaultSubnet, if that is valid.
func NewNetworks(defaultSubnet netip.Prefix, all []Network) Networks {
	n := Networks{
		all:           slices.Clone(all),
		nameBySubnet:  map[netip.Prefix]string{},
		subnetsByName: map[string][]netip.Prefix{},
	}
	if defaultSubnet.IsValid() {
		n.all, n.nameBySubnet[defaultSubnet] = append(n.all, Network{DefaultNetwork, defaultSubnet}), DefaultNetwork
	}

	slices.SortFunc(n.all, func(a, b Network) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), a.Subnet.Compare(b.Subnet))
	})
	n.all = slices.Compact(n.all)

	for _, one := range n.all {
		lower := strings.ToLower(one.Name)
		n.subnetsByName[lower] = append(n.subnetsByName[lower], one.Subnet)
		// A subnet keeps the first name that it gets: DefaultNetwork, or else the first in alphabetical order.
		n.nameBySubnet[one.Subnet] = cmp.Or(n.nameBySubnet[one.Subnet], one.Name)
	}
	return n
}

// WithAssigned returns a copy that knows which subnets weft has chosen.
func (n Networks) WithAssigned(subnets []netip.Prefix) Networks {
	n.assignedSubnets = subnets
	return n
}

// IsAssigned reports whether weft has chosen a subnet for its network. Such a subnet is one network only under one
// name, whereas an explicit subnet is one network under any.
func (n Networks) IsAssigned(subnet netip.Prefix) bool {
	return slices.Contains(n.assignedSubnets, subnet)
}

// HasLost reports whether a subnet no longer stands for the network that it had in an earlier index.
func (n Networks) HasLost(earlier Networks, subnet netip.Prefix) bool {
	name := earlier.Name(subnet)
	assigned := earlier.IsAssigned(subnet) || n.IsAssigned(subnet)
	return name != "" && assigned && !slices.Contains(n.all, Network{name, subnet})
}

// All returns the networks, sorted by name and subnet. The caller must not modify them.
func (n Networks) All() []Network { return n.all }

// Name returns the name of a subnet, or "" if it has none. Of several names, it returns DefaultNetwork or else the
// first in alphabetical order.
func (n Networks) Name(subnet netip.Prefix) string { return n.nameBySubnet[subnet.Masked()] }

// Subnets returns the subnets of a network, ignoring the case of its name as DNS does. The caller must not modify them.
func (n Networks) Subnets(name string) []netip.Prefix { return n.subnetsByName[strings.ToLower(name)] }
