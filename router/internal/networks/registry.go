// Package networks makes a Docker network's name mean the same subnet on every host.
//
// Each host announces its networks in its oplog. A network that is created without a subnet takes the
// one that its name already has in the mesh, or else a free one derived from the name, so hosts that
// create the same network concurrently agree without a vote. Hosts that disagree, for example after a
// partition, keep their subnets, and [Registry.Conflicts] reports them.
//
// The package is pure: it has no goroutines, locks or I/O.
package networks

import (
	"cmp"
	"net/netip"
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
