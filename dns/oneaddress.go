package dns

import (
	"slices"

	miekg "github.com/miekg/dns"
)

// oneAddressEach removes a container's A records from the result of [Table.visible], which may be nil, except those on
// the first of the client's networks that leads to it. Docker answers from one network, and servers such as ZooKeeper
// rely on that: they listen only on the first address of their own name.
func (t *Table) oneAddressEach(q *query, view *node) *node {
	if view == nil || len(q.order) < 2 || len(view.of(miekg.TypeA)) < 2 {
		return view
	}
	first := map[container]int{}
	for i := range view.entries {
		e := &view.entries[i]
		at, c := t.networkOf(q, view, e), view.containerOf(e)
		if was, seen := first[c]; at >= 0 && (!seen || at < was) {
			first[c] = at
		}
	}
	view.entries = slices.DeleteFunc(view.entries, func(e entry) bool {
		return t.networkOf(q, view, &e) > first[view.containerOf(&e)]
	})
	return view
}

// networkOf returns the index in q.order of the network on which a record gives the query an address, or -1.
func (t *Table) networkOf(q *query, n *node, e *entry) int {
	if e.rtype != miekg.TypeA {
		return -1
	}
	for i, client := range q.order {
		if !t.isIn(e, client) {
			continue
		}
		// AAAA records are derived from A records, and an earlier network may have only IPv4.
		if q.qtype != miekg.TypeAAAA || (t.derivesFor(q, n, client) && t.isDualStack(e)) {
			return i
		}
	}
	return -1
}
