package networks

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
	"weft/router/replicated"
)

// Registry holds the networks of each host.
type Registry map[peer.ID][]payload.Network

// Kind describes the oplog entries that announce networks.
var Kind = networkKind(oplog.KindNetwork, "Docker networks")

// networkKind returns the description of a kind of oplog entry whose values are networks.
func networkKind(id oplog.Kind, name string) replicated.Kind[payload.Network] {
	return replicated.Kind[payload.Network]{
		ID:      id,
		Name:    name,
		Encode:  payload.EncodeNetwork,
		Parse:   payload.ParseNetwork,
		Compare: compareNetworks,
	}
}

func compareNetworks(a, b payload.Network) int {
	return cmp.Or(strings.Compare(a.Name, b.Name), a.Subnet.Compare(b.Subnet))
}

// distinctNetworks returns the networks of all hosts, sorted, with each pair of name and subnet once.
func (r Registry) distinctNetworks() (out []payload.Network) {
	assigned := map[networkKey]bool{}
	for _, all := range r {
		for _, n := range all {
			k := networkKey{n.Name, n.Subnet}
			assigned[k] = assigned[k] || n.Assigned
		}
	}

	for k := range assigned {
		out = append(out, payload.Network{Name: k.Name, Subnet: k.Subnet, Assigned: assigned[k]})
	}
	slices.SortFunc(out, compareNetworks)
	return out
}

// subnetOf returns the subnet that a name has in the mesh. If hosts disagree, the lowest one wins.
func (r Registry) subnetOf(name string) (subnet netip.Prefix) {
	for _, all := range r {
		for _, n := range all {
			if n.Name == name && (!subnet.IsValid() || n.Subnet.Compare(subnet) < 0) {
				subnet = n.Subnet
			}
		}
	}
	return subnet
}
