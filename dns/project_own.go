package dns

import (
	"encoding/binary"
	"net/netip"
	"slices"

	miekg "github.com/miekg/dns"

	"weft/internal/prefixes"
)

// This file reserves a name for the client's Compose project. If the name exists on a weft network that the project
// has created and the client is on, other projects' containers on shared networks never answer for it, even while the
// project's own container is stopped or its host is unreachable. NAME.NETWORK still reaches them.
//
// A project that has a name only on shared networks reserves nothing, because a cluster may have one member in each of
// several projects.

// withoutOtherProjects returns n without the records that are withheld from q's client, or nil if none is left. n may
// be a part of a node.
func (t *Table) withoutOtherProjects(q *query, n *node) *node {
	// A node without addresses, such as _http._tcp.web, is checked record by record.
	candidates := n.entriesOf(miekg.TypeA)
	if len(candidates) == 0 {
		candidates = n.entries
	}
	isOutside := func(e entry) bool { return !t.isOnOwnNetwork(q, &e) }
	if !slices.ContainsFunc(candidates, isOutside) {
		return n
	}

	ownAddrs, reserved := t.reservation(q, n.name)
	isWithheld := func(e entry) bool {
		if t.isOnOwnNetwork(q, &e) {
			return false
		}
		project := t.projectOf(n.containerOf(&e))
		// A container that has the name on the project's network too has joined it on purpose.
		hasJoined := func(a entry) bool { return a.owner == e.owner && a.host == e.host && t.isOnOwnNetwork(q, &a) }
		return project != "" && project != q.project && !slices.ContainsFunc(ownAddrs, hasJoined)
	}
	if !reserved || !slices.ContainsFunc(candidates, isWithheld) {
		return n
	}

	q.contested = true
	return n.without(isWithheld)
}

// reservation reports whether the client's project has a name, in wire form, on a network of its own. addrs are the
// name's A records on all networks.
func (t *Table) reservation(q *query, name string) (addrs []entry, reserved bool) {
	// The SRV records at _http._tcp.web belong to web.
	for len(name) > 1 && name[1] == '_' && name[0] != idKeyPrefix {
		name = name[1+name[0]:]
	}

	var buf [maxName + 2]byte
	if n := t.names.get(append(buf[:0], name...)); n != nil {
		addrs = n.entriesOf(miekg.TypeA)
	}

	// The records of unreachable hosts are still in the table.
	isListed := slices.ContainsFunc(addrs, func(e entry) bool { return t.isOnOwnNetwork(q, &e) })
	return addrs, isListed || slices.ContainsFunc(q.ownSubnets, func(p netip.Prefix) bool {
		return t.absent.has(name, p)
	})
}

// isOnOwnNetwork reports whether e is a container's address on a weft network of the client's project.
func (t *Table) isOnOwnNetwork(q *query, e *entry) bool {
	if e.rtype != miekg.TypeA || e.owner == "" {
		return false
	}

	// This runs for each replica in an answer, and comparing integers is several times faster than Prefix.Contains.
	addr, bits := binary.BigEndian.Uint32([]byte(e.data)), t.subnetBits(e)
	for _, p := range q.ownSubnets {
		first := p.Addr().As4()
		if p.Bits() == bits && (addr^binary.BigEndian.Uint32(first[:]))>>(32-bits) == 0 {
			return true
		}
	}
	return false
}

// isReplyFromSharedNetwork reports whether Docker's resolver has answered a reserved short name with an address on a
// shared weft network. Docker knows a local container's names before the table does, and falls back on them if a link's
// target is down.
func (t *Table) isReplyFromSharedNetwork(q *query, reply *miekg.Msg) bool {
	if len(q.ownSubnets) == 0 {
		return false
	}

	_, reserved := t.reservation(q, string(q.lowerName[:len(q.lowerName)-1])+t.apex)
	return reserved && hasAddress(reply, func(a netip.Addr) bool {
		if t.inIPv6Range(a) {
			a = netip.AddrFrom4([4]byte(a.AsSlice()[12:]))
		}
		return prefixes.AnyContains(q.subnets, a) && !prefixes.AnyContains(q.ownSubnets, a)
	})
}

// Withheld tells doctor what the local client at src does not get for a fully qualified name. otherProjects are the
// addresses of other Compose projects that do not answer for it. isolated means that the client gets no records of
// other networks.
func (s *Server) Withheld(src netip.Addr, fqdn string) (otherProjects []netip.Addr, isolated bool) {
	t := s.table.Load()
	var q query
	s.identify(t, &q, src)

	result, _ := t.findOrTasks([]byte(toWire(fqdn)))
	if result.node == nil {
		return nil, q.isolated
	}
	n, _ := t.followCNAMEs(result.node.name)
	if n == nil {
		return nil, q.isolated
	}

	part := t.withoutOtherProjects(&q, n)
	for _, e := range n.entriesOf(miekg.TypeA) {
		if part == nil || !slices.Contains(part.entries, e) {
			otherProjects = append(otherProjects, e.addr())
		}
	}
	return otherProjects, q.isolated
}
