package dns

import (
	"cmp"
	"net/netip"
	"slices"

	miekg "github.com/miekg/dns"
)

// oneAddressEach removes a container's A records from the result of [Table.visiblePart], which may be nil, except those
// on the first of the client's networks that it shares. Docker answers from one network, and servers such as ZooKeeper
// rely on that: they listen only on the first address of their own name.
func (t *Table) oneAddressEach(q *query, view *node) *node {
	if view == nil || len(q.orderedAddrs) < 2 || len(view.entriesOf(miekg.TypeA)) < 2 {
		return view
	}

	// Visit the client's networks in Docker's order. A container's records stay on the first that has any, and are
	// deleted on the later ones.
	firstSubnet := map[containerKey]netip.Prefix{}
	for _, clientAddr := range q.orderedAddrs {
		// AAAA records are derived from A records, and an earlier network may have only IPv4.
		wantsIPv6 := q.qtype == miekg.TypeAAAA
		if wantsIPv6 && !t.derivesFor(q, view, clientAddr) {
			continue
		}

		view.entries = slices.DeleteFunc(view.entries, func(e entry) bool {
			if e.rtype != miekg.TypeA || !t.isInSubnetOf(&e, clientAddr) || (wantsIPv6 && !t.isDualStack(&e)) {
				return false
			}
			c := view.containerOf(&e)
			firstSubnet[c] = cmp.Or(firstSubnet[c], clientAddr.Masked())
			return firstSubnet[c] != clientAddr.Masked()
		})
	}
	return view
}
