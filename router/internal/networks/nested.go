package networks

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"weft/internal/prefixes"
	"weft/peer"
	"weft/router/payload"
)

// Docker does not show an assigned subnet, so a user may choose a --subnet inside it. A peer that lacks the outer
// network is refused in the outer subnet, and this file decides whether the nested one is exempt from that.
//
// A workload reaches only its own subnet, and the allocator keeps wider subnets out of narrower ones. So the exemption
// connects nothing but the nested network, as long as neither host has an address of a wider subnet inside it.

// cut is a nested subnet that this host uses, and in which it refuses a peer that uses it too.
type cut struct {
	subnet netip.Prefix
	outer  payload.Network
	why    string // see nesting.obstacle
}

// nesting is what this host knows about itself when it judges nested subnets.
type nesting struct {
	whole     netip.Prefix
	used      bySubnet
	addresses []Address
	own       []netip.Prefix // the subnets that are in use on this host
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

// hasNested reports whether any of some subnets is nested in one that this host uses.
func (v verdict) hasNested(subnets []netip.Prefix) bool {
	for outer := range v.used {
		if slices.ContainsFunc(subnets, func(p netip.Prefix) bool { return isNested(p, outer) }) {
			return true
		}
	}
	return false
}

// exempt removes a peer's nested subnets from those in which it is refused. It returns the sorted rest, and the nested
// subnets of both hosts that stay in it.
func (n nesting) exempt(refused []netip.Prefix, p peerSubnets) (rest []netip.Prefix, cuts []cut) {
	for _, outer := range refused {
		var open []netip.Prefix
		for _, subnet := range p.inUse { // sorted, so a subnet precedes those that it contains
			if !isNested(subnet, outer) || prefixes.AnyContains(open, subnet.Addr()) {
				continue
			}
			why := n.obstacle(subnet, p)
			if why == "" {
				open = append(open, subnet)
			} else if slices.Contains(n.own, subnet) {
				cuts = append(cuts, cut{subnet, n.used[outer][0], why})
			}
		}
		rest = append(rest, prefixes.Subtract(outer, open)...)
	}
	return prefixes.Sorted(rest), cuts
}

// obstacle returns why an address of a wider subnet may lie in a nested one, or "" if none does. Peers do not announce
// all their addresses, so any wider subnet on the peer counts.
func (n nesting) obstacle(subnet netip.Prefix, p peerSubnets) string {
	for _, a := range n.addresses {
		if a.Addr.Bits() < subnet.Bits() && subnet.Contains(a.Addr.Addr()) {
			return "this host has addresses of a wider subnet inside it"
		}
	}
	for _, wider := range p.inUse {
		if isNested(subnet, wider) && isNested(wider, n.whole) {
			return fmt.Sprintf("%v is in use there for another network", wider)
		}
	}
	for _, o := range p.occupied {
		if o.Range.Overlaps(subnet) {
			return fmt.Sprintf("the default network has addresses in %v there", o.Range)
		}
	}
	return ""
}

// describeCuts returns a conflict for each cut, with the peers that it concerns.
func (s *state) describeCuts(label func(peer.ID) string) []Conflict {
	byText := map[string]Conflict{}
	for c, peers := range s.refusals.cuts {
		var hosts []string
		for _, id := range peers {
			hosts = append(hosts, label(id))
		}
		what := fmt.Sprintf("the subnet %v", c.subnet)
		if name := s.meaning[c.subnet].Name; name != "" {
			what = fmt.Sprintf("the network %s (%v)", name, c.subnet)
		}
		text := fmt.Sprintf("%s is cut off from %s: it lies inside %v, the subnet of the network %s, and %s",
			what, list(hosts), c.outer.Subnet, c.outer.Name, c.why)
		byText[text] = Conflict{
			Text: text,
			Hint: fmt.Sprintf("remove it from every host, and create it again without --subnet, or with one outside %v",
				c.outer.Subnet),
		}
	}
	var out []Conflict
	for _, text := range slices.Sorted(maps.Keys(byText)) {
		out = append(out, byText[text])
	}
	return out
}
