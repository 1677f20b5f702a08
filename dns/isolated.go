package dns

import (
	"net/netip"
	"slices"

	miekg "github.com/miekg/dns"
)

// setConfinement records in q how much of the table its client may see.
func (s *Server) setConfinement(q *query, src netip.Addr) {
	q.isolated = s.opts.Isolated != nil && s.opts.Isolated(src)
	q.confined = q.isolated || s.opts.Confined(src)
}

// isolatedPart returns a copy of a node with only the records that an isolated client in these subnets may learn, or
// nil if there are none. So a name that exists only for the sake of those below it, such as _tcp.db, is hidden too.
func (t *Table) isolatedPart(n *node, subnets []netip.Prefix) *node {
	part := &node{name: n.name}
	for _, e := range n.entries {
		if t.mayLearn(n, &e, subnets) {
			part.entries = append(part.entries, e)
		}
	}
	if len(part.entries) == 0 {
		return nil
	}
	return part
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
