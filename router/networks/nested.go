package networks

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"weft/internal/advice"
	"weft/internal/prefixes"
	"weft/peer"
	"weft/router/payload"
)

// Docker does not show an assigned subnet, so a user may choose a --subnet inside it. A peer that lacks the outer
// network is refused in the outer subnet, and this file decides whether the nested one is exempt from that.
//
// A workload reaches only its own subnet, and the allocator keeps wider subnets out of narrower ones. So the exemption
// connects nothing but the nested network, as long as neither host has an address of a wider subnet inside it.

// blockedSubnet is a nested subnet that this host and a peer both use, but in which the peer stays refused.
type blockedSubnet struct {
	subnet netip.Prefix
	outer  payload.Network
	reason string // see localSubnets.exemptionObstacle
}

// localSubnets is the local counterpart of peerSubnets: the subnets and addresses of this host.
type localSubnets struct {
	meshRange netip.Prefix
	used      bySubnet
	addresses []Address
	inUse     []netip.Prefix // the subnets that are in use on this host
}

// peerSubnets is what a peer announces about its subnets.
type peerSubnets struct {
	inUse    []netip.Prefix
	occupied []payload.Pool // its entries of occupiedKind
}

// isNested reports whether a subnet that can hold a network is a proper part of another.
func isNested(subnet, outer netip.Prefix) bool {
	return subnet != outer && !subnet.IsSingleIP() && prefixes.Contains(outer, subnet)
}

// hasNested reports whether any of some sorted subnets is nested in one that this host uses.
func (s selection) hasNested(subnets []netip.Prefix) bool {
	for outer := range s.usedNetworks {
		// The subnets inside outer directly follow it in this order.
		i, _ := slices.BinarySearchFunc(subnets, outer, netip.Prefix.Compare)
		for ; i < len(subnets) && outer.Contains(subnets[i].Addr()); i++ {
			if isNested(subnets[i], outer) {
				return true
			}
		}
	}
	return false
}

// exemptNested subtracts a peer's nested subnets from the subnets in which it is refused, and returns the sorted rest.
// It also returns the nested subnets that both hosts use and that it could not exempt.
func (s localSubnets) exemptNested(
	refused []netip.Prefix, p peerSubnets,
) (rest []netip.Prefix, blocked []blockedSubnet) {
	for _, outer := range refused {
		var exempt []netip.Prefix
		// The subnets are sorted, so each precedes those that it contains. These need no exemption of their own.
		for _, subnet := range p.inUse {
			if !isNested(subnet, outer) || prefixes.AnyContains(exempt, subnet.Addr()) {
				continue
			}

			obstacle := s.exemptionObstacle(subnet, p)
			if obstacle == "" {
				exempt = append(exempt, subnet)
			} else if slices.Contains(s.inUse, subnet) {
				blocked = append(blocked, blockedSubnet{subnet, s.used[outer][0], obstacle})
			}
		}
		rest = append(rest, prefixes.Subtract(outer, exempt)...)
	}
	return prefixes.Sorted(rest), blocked
}

// exemptionObstacle returns why an address of a wider subnet may lie in a nested one, or "" if none does. Peers do not
// announce all their addresses, so any wider subnet on the peer counts.
func (s localSubnets) exemptionObstacle(subnet netip.Prefix, p peerSubnets) string {
	for _, a := range s.addresses {
		if a.Addr.Bits() < subnet.Bits() && subnet.Contains(a.Addr.Addr()) {
			return "this host has addresses of a wider subnet inside it"
		}
	}
	for _, wider := range p.inUse {
		if isNested(subnet, wider) && isNested(wider, s.meshRange) {
			return fmt.Sprintf("%v is in use there for another network", wider)
		}
	}

	// For a subnet as wide as the range, the peer announces where its addresses lie.
	for _, o := range p.occupied {
		if o.Range.Overlaps(subnet) {
			return fmt.Sprintf("the default network has addresses in %v there", o.Range)
		}
	}
	return ""
}

// describeBlocked returns a Conflict for each blockedSubnet, which names the affected peers. They are sorted by text.
func (s *state) describeBlocked(label func(peer.ID) string) (out []Conflict) {
	for blocked, peers := range s.refusals.blocked {
		var hosts []string
		for _, id := range peers {
			hosts = append(hosts, label(id))
		}
		what := fmt.Sprintf("the subnet %v", blocked.subnet)
		if name := s.networkBySubnet[blocked.subnet].Name; name != "" {
			what = fmt.Sprintf("the network %s (%v)", name, blocked.subnet)
		}

		text := fmt.Sprintf("%s is cut off from %s: it lies inside %v, the subnet of the network %s, and %s",
			what, listSorted(hosts), blocked.outer.Subnet, blocked.outer.Name, blocked.reason)
		out = append(out, Conflict{
			Text: text,
			Hint: fmt.Sprintf("remove it from every host, and create it again without --subnet, or with one outside %v",
				blocked.outer.Subnet) + advice.ReplaceNetwork,
		})
	}

	slices.SortFunc(out, func(a, b Conflict) int { return cmp.Compare(a.Text, b.Text) })
	return out
}
