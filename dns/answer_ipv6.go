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

// ipv6View is what a table needs to derive the IPv6 records of containers.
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

// appendDerivedAAAA appends an AAAA record for each A record of n whose container the client can reach over IPv6. A
// container's IPv6 address is the mesh's /96 prefix followed by its IPv4 address. owner is a compression pointer to the
// records' name.
func (w *replyWriter) appendDerivedAAAA(t *Table, q *query, n *node, owner uint16) {
	if t.ipv6 == nil {
		return
	}

	// Only the subnets count in which the client has IPv6 too, and in which the name has no virtual IP.
	var buf [4]netip.Prefix
	ipv6Subnets := buf[:0]
	for _, s := range q.subnets {
		if t.derivesFor(q, n, s) {
			ipv6Subnets = append(ipv6Subnets, s.Masked())
		}
	}
	if len(ipv6Subnets) == 0 {
		return
	}

	// Select as for an A query first, so that an unhealthy dual-stack replica does not replace a healthy one.
	entries := n.entriesOf(miekg.TypeA)
	ipv6Addr := t.ipv6.prefix
	for _, p := range t.pick(q.pickBuf[:0], entries, q.subnets, len(entries)) {
		e := &entries[p.index]
		subnet, _ := t.subnetOf(e)
		sharesIPv6 := slices.Contains(ipv6Subnets, subnet) && t.isDualStack(e)
		if !sharesIPv6 || !t.ipv6.Reaches(t.hosts.list[e.host].name) {
			continue
		}

		copy(ipv6Addr[12:], e.data)
		if !w.appendAAAA(owner, &ipv6Addr) {
			break
		}
	}
}

// derivesFor reports whether a node may have derived AAAA records in the subnet of one of the client's addresses.
func (t *Table) derivesFor(q *query, n *node, client netip.Prefix) bool {
	return t.ipv6 != nil && t.ipv6.Local(client) && (q.viaTasks || !t.hasVirtualIP(n, client.Masked()))
}

// appendAAAA is appendRecord for an AAAA record. Unlike a conversion of addr to a string, it does not allocate.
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

// findDerived returns a node with the PTR records for a reverse name in the mesh's IPv6 prefix, or nil if the name does
// not exist. They are those of the embedded IPv4 address. labels is the part of the name before the zone's apex, in
// wire form. The result is stored in q.
func (t *Table) findDerived(q *query, labels []byte) *node {
	// Each label is a length of 1 and a hex digit. Together they spell the IPv4 address, lowest nibble first.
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

	// Keep a PTR record only if its container is dual-stack at that address. Table.mayLearn reads the node's name.
	q.scratchNode.name = n.name
	for _, ptr := range n.entriesOf(miekg.TypePTR) {
		isItsDualStackAddr := func(e entry) bool {
			return e.host == ptr.host && e.owner == ptr.owner && e.data == string(addr[:]) && t.isDualStack(&e)
		}
		if slices.ContainsFunc(t.names.get([]byte(ptr.data)).entriesOf(miekg.TypeA), isItsDualStackAddr) {
			q.scratchNode.entries = append(q.scratchNode.entries, ptr)
		}
	}

	if !t.anyServed(q.scratchNode.entries) {
		return nil
	}
	return &q.scratchNode
}
