// Package networks makes a Docker network's name mean the same subnet on every host.
//
// Each host announces its networks in its oplog. A network that is created without a subnet takes the
// one that its name already has in the mesh, or else a free one derived from the name, so hosts that
// create the same network concurrently agree without a vote. Hosts that disagree, for example after a
// partition, keep their subnets, and [Registry.Conflicts] reports them.
//
// A network keeps its subnet when it is removed from all hosts and created again, as by `docker compose down` and
// `up`. Each host stores a history of the networks that it has seen, and applies two rules:
//
//   - A host that has an address in a network's subnet, such as a WireGuard client's, announces the network too, until
//     another network has that name or subnet.
//   - The subnets of the most recently removed networks are reserved for their names, unless no other is free.
//
// [Registry] is pure. [Tracker] connects it to the oplog and the state file, and starts no goroutine.
package networks

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"weft/mesh"
	"weft/peer"
	"weft/router/internal/replicated"
	"weft/router/payload"
)

// Registry holds the networks of each host.
type Registry map[peer.ID][]payload.Network

// Kind describes the oplog entries that announce networks.
var Kind = replicated.Kind[payload.Network]{
	ID:      mesh.KindNetwork,
	Name:    "Docker networks",
	Encode:  payload.EncodeNetwork,
	Parse:   payload.ParseNetwork,
	Compare: compare,
}

func compare(a, b payload.Network) int {
	return cmp.Or(strings.Compare(a.Name, b.Name), a.Subnet.Compare(b.Subnet))
}

// networks returns the networks of all hosts, sorted, with each pair of name and subnet once.
func (r Registry) networks() (out []payload.Network) {
	assigned := map[key]bool{}
	for _, all := range r {
		for _, n := range all {
			k := key{n.Name, n.Subnet}
			assigned[k] = assigned[k] || n.Assigned
		}
	}
	for k := range assigned {
		out = append(out, payload.Network{Name: k.Name, Subnet: k.Subnet, Assigned: assigned[k]})
	}
	slices.SortFunc(out, compare)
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
