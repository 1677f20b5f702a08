package dns

import (
	"net/netip"
	"slices"
	"strings"

	miekg "github.com/miekg/dns"
)

// This file derives the AAAA and PTR records of dual-stack containers from their A records when it answers. They are
// not stored, because they depend on the client and on the path to each host.

// DualStack describes the containers that have an IPv6 address besides their IPv4 address. Its methods are called from
// many goroutines and must not block. Each address has the prefix length of its subnet.
type DualStack interface {
	// Local reports whether an IPv4 address on this host has an IPv6 counterpart.
	Local(addr netip.Prefix) bool
	// Has is like Local for an address on any host.
	Has(host string, addr netip.Prefix) bool
	// Reaches reports whether IPv6 packets from this host reach another.
	Reaches(host string) bool
}

type ipv6View struct {
	DualStack
	prefix [16]byte
	zone   string // the prefix's reverse zone, in wire form
}

// WithIPv6 returns a table in which a dual-stack container also has the address that consists of a /96 prefix and its
// IPv4 address. A client gets the AAAA record only if it is dual-stack in the same subnet and reaches the container's
// host, and if the name has no virtual IP there. PTR records require that the prefix is one of the table's ranges.
func (t *Table) WithIPv6(prefix netip.Prefix, d DualStack) *Table {
	with := *t
	with.ipv6 = &ipv6View{d, prefix.Addr().As16(), toWire(reverseZones(prefix)[0])}
	return &with
}

// appendDerivedAAAA appends the AAAA records that follow from a node's A records, and reports whether there are any.
func (w *replyWriter) appendDerivedAAAA(t *Table, q *query, n *node, owner uint16) (some bool) {
	if t.ipv6 == nil {
		return false
	}

	var buf [4]netip.Prefix
	usable := buf[:0]
	for _, s := range q.subnets {
		if t.derivesFor(q, n, s) {
			usable = append(usable, s.Masked())
		}
	}
	if len(usable) == 0 {
		return false
	}

	// Select as for an A query first, so that an unhealthy dual-stack replica does not replace a healthy one.
	entries := n.entriesOf(miekg.TypeA)
	data := t.ipv6.prefix
	for _, p := range t.pick(q.pickBuf[:0], entries, q.subnets, len(entries)) {
		e := &entries[p.index]
		if subnet, _ := t.subnetOf(e); !slices.Contains(usable, subnet) || !t.isDualStack(e) ||
			!t.ipv6.Reaches(t.hosts.list[e.host].name) {
			continue
		}

		some = true
		copy(data[12:], e.data)
		if !w.appendAAAA(owner, &data) {
			break
		}
	}
	return some
}

// derivesFor reports whether a node may have derived AAAA records in the subnet of one of the client's addresses.
func (t *Table) derivesFor(q *query, n *node, client netip.Prefix) bool {
	return t.ipv6 != nil && t.ipv6.Local(client) && (q.viaTasks || !t.hasVirtualIP(n, client.Masked()))
}

// appendAAAA is record for an AAAA record. Unlike a conversion of addr to a string, it does not allocate.
func (w *replyWriter) appendAAAA(owner uint16, addr *[16]byte) (fits bool) {
	const placeholder = "0123456789abcdef"
	at := w.appendRecord(owner, miekg.TypeAAAA, placeholder)
	if at != 0 {
		copy(w.buf[at:], addr[:])
	}
	return at != 0
}

func (t *Table) hasVirtualIP(n *node, subnet netip.Prefix) bool {
	return slices.ContainsFunc(t.virtualIPs.byName[n.name], func(v virtualIP) bool { return v.subnet == subnet })
}

// isDualStack reports whether an A record belongs to a container that also has the IPv6 address.
func (t *Table) isDualStack(e *entry) bool {
	subnet, ok := t.subnetOf(e)
	return ok && t.ipv6.Has(t.hosts.list[e.host].name, netip.PrefixFrom(e.addr(), subnet.Bits()))
}

// inIPv6Range reports whether an address has the prefix of [Table.WithIPv6].
func (t *Table) inIPv6Range(a netip.Addr) bool {
	b := a.As16()
	return t.ipv6 != nil && [12]byte(b[:]) == [12]byte(t.ipv6.prefix[:])
}

// findDerived returns the node of a reverse name in the IPv6 prefix, or nil. labels precede the zone's apex. The
// result is stored in q.
func (t *Table) findDerived(q *query, labels []byte) *node {
	const nibbles = 8
	var addr [4]byte
	for i := 0; i < len(labels); i += 2 {
		digit := strings.IndexByte("0123456789abcdef", labels[i+1])
		if labels[i] != 1 || digit < 0 || i/2 == nibbles {
			return nil
		}
		addr[3-i/4] |= byte(digit) << (i % 4 * 2)
	}

	q.scratchNode.name, q.scratchNode.entries = "", q.scratchNode.entries[:0]
	// An incomplete address is not NXDOMAIN, because there may be names below it (RFC 8020).
	if len(labels) < 2*nibbles {
		return &q.scratchNode
	}

	n := t.names.get([]byte(toWire(reverseOf(netip.AddrFrom4(addr)))))
	if n == nil {
		return nil
	}
	for _, ptr := range n.entriesOf(miekg.TypePTR) {
		same := func(e entry) bool {
			return e.host == ptr.host && e.owner == ptr.owner && e.data == string(addr[:]) && t.isDualStack(&e)
		}
		if slices.ContainsFunc(t.names.get([]byte(ptr.data)).entriesOf(miekg.TypeA), same) {
			q.scratchNode.entries = append(q.scratchNode.entries, ptr)
		}
	}

	if !t.anyServed(q.scratchNode.entries) {
		return nil
	}
	return &q.scratchNode
}
