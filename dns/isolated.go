package dns

import (
	"net/netip"
	"slices"

	miekg "github.com/miekg/dns"
)

// identify records in q what is known about a client of the listeners, and how much of the table it may see.
func (s *Server) identify(t *Table, q *query, src netip.Addr) {
	// q may be reused, and have the details of another client.
	q.subnets, q.project, q.ownSubnets = s.opts.Subnets(src), "", nil

	// With one mesh address, a client has no shared network beside its project's. With none, it may be a container that
	// sends from its address on a bridge.
	if len(q.subnets) != 1 {
		if c := s.opts.Sender(src); c != nil {
			q.project, q.ownSubnets = c.Project, c.ownSubnets()
			if q.subnets == nil && t.isolates(c.Addrs) {
				q.subnets = c.Addrs
			}
		}
	}

	// An exposed host is confined, but never isolated, whichever networks it has joined.
	q.isolated = s.opts.Isolated != nil && s.opts.Isolated(src)
	q.confined = q.isolated || (s.opts.Confined != nil && s.opts.Confined(src))
	q.isolated = q.isolated || (!q.confined && t.isolates(q.subnets))
}

// isolates reports whether a container with these mesh addresses learns nothing of other networks. That is so if it has
// some, and none is in the default subnet.
func (t *Table) isolates(addrs []netip.Prefix) bool {
	return len(addrs) > 0 && !slices.ContainsFunc(addrs, func(p netip.Prefix) bool {
		return p.Bits() == t.defaultSubnet.Bits() && t.defaultSubnet.Contains(p.Addr())
	})
}

// isolatedPart returns n with only the records that q's isolated client may learn, or nil if there are none. So a name
// that exists only for the sake of those below it, such as _tcp.db, is hidden too.
func (t *Table) isolatedPart(q *query, n *node) *node {
	// This saves the copy for the common queries: if a name has a reachable address, Table.pick drops the others. It
	// compares subnets only if the table has several.
	wantsPicks := q.qtype == miekg.TypeA || (q.qtype == miekg.TypeAAAA && len(n.entriesOf(miekg.TypeAAAA)) == 0)
	if wantsPicks && t.nonDefaultEntries > 0 {
		for i := range n.entries {
			e := &n.entries[i]
			if e.rtype == miekg.TypeA && !t.isHidden(e) && t.reachability(e, q.subnets) == inSubnet {
				return n
			}
		}
	}

	return n.without(func(e entry) bool { return t.isHidden(&e) || !t.mayLearn(n, &e, q.subnets) })
}

// without returns a copy of a node without some entries, or nil if none is left.
func (n *node) without(drop func(entry) bool) *node {
	entries := slices.DeleteFunc(slices.Clone(n.entries), drop)
	if len(entries) == 0 {
		return nil
	}
	return &node{name: n.name, entries: entries}
}

// mayLearn reports whether e, a record of n, belongs to one of the subnets or to no network.
func (t *Table) mayLearn(n *node, e *entry, subnets []netip.Prefix) bool {
	if e.owner == "" || e.rtype == miekg.TypeA || e.rtype == miekg.TypeAAAA {
		return t.isReachable(e, subnets)
	}

	// A workload's other records go with its address at the name that they describe. Unlike the index by ID, that also
	// covers bare namespaces.
	described := n
	switch e.rtype {
	case miekg.TypeSRV:
		described = t.names.get([]byte(e.data[srvFixedLen:]))
	case miekg.TypePTR:
		described = t.names.get([]byte(e.data))
	}
	return described != nil && slices.ContainsFunc(described.entriesOf(miekg.TypeA), func(a entry) bool {
		if a.owner != e.owner || a.host != e.host || !t.isReachable(&a, subnets) {
			return false
		}
		// A workload on two networks must not reveal its address on the other one.
		return e.rtype != miekg.TypePTR || toWire(reverseOf(a.addr())) == n.name
	})
}
