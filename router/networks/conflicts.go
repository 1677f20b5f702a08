package networks

import (
	"fmt"
	"net/netip"
	"slices"

	"weft/api"
	"weft/dns/directory"
	"weft/internal/abridge"
	"weft/internal/advice"
	"weft/internal/prefixes"
	"weft/internal/shell"
	"weft/peer"
)

// Conflict describes a network of this host that is not what its name suggests: one network, isolated from all others.
type Conflict struct {
	Text string
	Hint string // how to resolve it; empty if the user chose this setup

	sharedSubnet netip.Prefix // valid if the conflict is that networks share this subnet
}

// maxListed is how many hosts or networks a message names.
const maxListed = 5

// Conflicts returns the conflicts of one host's networks: a name that has another subnet on another host, and a subnet
// that several names share. label returns a host's name for messages.
func (r Registry) Conflicts(self peer.ID, defaultSubnet netip.Prefix, label func(peer.ID) string) (out []Conflict) {
	reported := map[netip.Prefix]bool{}
	for _, own := range slices.SortedFunc(slices.Values(r[self]), compareNetworks) {
		var otherSubnets, sharingNames []string
		// Networks may share a subnet on purpose, but only if the user chose it for all of them, and it is not the
		// default subnet.
		unintended := own.Subnet == defaultSubnet
		for id, all := range r {
			for _, n := range all {
				switch {
				case n.Subnet == own.Subnet:
					sharingNames, unintended = append(sharingNames, n.Name), unintended || n.Assigned
				case n.Name == own.Name:
					otherSubnets = append(otherSubnets, fmt.Sprintf("%v on %s", n.Subnet, label(id)))
				}
			}
		}

		if len(otherSubnets) > 0 {
			out = append(out, Conflict{
				Text: fmt.Sprintf("the network %s is split: its subnet is %v here but %s",
					own.Name, own.Subnet, listSorted(otherSubnets)),
				Hint: "on the hosts of one side, remove the network and create it again without --subnet" +
					advice.ReplaceNetwork,
			})
		}

		slices.Sort(sharingNames)
		sharingNames = slices.Compact(sharingNames)
		if len(sharingNames) < 2 || reported[own.Subnet] {
			continue
		}

		reported[own.Subnet] = true
		c := Conflict{
			Text: fmt.Sprintf("the networks %s share the subnet %v and are not isolated",
				listSorted(sharingNames), own.Subnet),
			sharedSubnet: own.Subnet,
		}
		if unintended {
			c.Hint = "remove all but one of them from every host, and create them again without --subnet " +
				"(no host may run 0.2.0 or earlier)" + advice.ReplaceNetwork
		}
		out = append(out, c)
	}
	return out
}

// outsideRange returns the networks of one host whose subnet was assigned in an earlier mesh with another range. A
// recreated network takes the subnet that its name has on any host, so all hosts must remove it first.
func (r Registry) outsideRange(self peer.ID, space Space) (out []Conflict) {
	if !space.Range.IsValid() {
		return nil
	}

	explicit := newSubnetOrigins(r, space).explicit
	for _, n := range slices.SortedFunc(slices.Values(r[self]), compareNetworks) {
		isDefault := n.Name == directory.DefaultNetwork // the router creates it with an explicit subnet
		chosenByUser := explicit[networkKey{n.Name, n.Subnet}] && !isDefault
		if chosenByUser || prefixes.Contains(space.Range, n.Subnet) {
			continue
		}

		hint := "on every host that has it, " + advice.StopContainers + " and run `docker network rm " +
			shell.Quote(n.Name) + "`; only then create it as you did before, " +
			"and `weft doctor` shows how to reconnect them; with Compose, instead " + advice.RecreateProject
		if isDefault {
			hint = advice.StopContainers + ", and then run `docker network rm weft`; the router creates it again, " +
				"and `weft doctor` shows how to reconnect them"
		}
		out = append(out, Conflict{
			Text: fmt.Sprintf("the network %s gives containers no addresses: "+
				"its subnet %v is outside the mesh's range %v", n.Name, n.Subnet, space.Range),
			Hint: hint,
		})
	}
	return out
}

// CheckStatic returns an error if a static address lies in a narrower subnet that weft has assigned to
// another network. The user cannot see that subnet in Docker, and the container would reach both networks.
func (r Registry) CheckStatic(addr netip.Prefix) error {
	for _, all := range r {
		for _, n := range all {
			if n.Assigned && n.Subnet.Bits() > addr.Bits() && n.Subnet.Contains(addr.Addr()) {
				return api.BadRequest("choose an address outside that subnet",
					"address %v is in %v, the subnet of the network %s", addr.Addr(), n.Subnet, n.Name)
			}
		}
	}
	return nil
}

// listSorted sorts items in place, and joins the first few for a message.
func listSorted(items []string) string {
	slices.Sort(items)
	return abridge.List(items, maxListed, " and ")
}
