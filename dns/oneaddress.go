package dns

import (
	"cmp"
	"net/netip"
	"slices"

	miekg "github.com/miekg/dns"
)

// oneAddressEach removes a container's A records from the result of [Table.visiblePart], which may be nil, except those on
// the first of the client's networks that leads to it. Docker answers from one network, and servers such as ZooKeeper
// rely on that: they listen only on the first address of their own name.
func (t *Table) oneAddressEach(q *query, view *node) *node {
	if view == nil || len(q.orderedAddrs) < 2 || len(view.entriesOf(miekg.TypeA)) < 2 {
		return view
	}

	first := map[containerKey]netip.Prefix{}
	for _, client := range q.orderedAddrs {
		// AAAA records are derived from A records, and an earlier network may have only IPv4.
		wantsIPv6 := q.qtype == miekg.TypeAAAA
		if wantsIPv6 && !t.derivesFor(q, view, client) {
			continue
		}

		view.entries = slices.DeleteFunc(view.entries, func(e entry) bool {
			if e.rtype != miekg.TypeA || !t.isInSubnetOf(&e, client) || (wantsIPv6 && !t.isDualStack(&e)) {
				return false
			}
			c := view.containerOf(&e)
			first[c] = cmp.Or(first[c], client.Masked())
			return first[c] != client.Masked()
		})
	}
	return view
}
