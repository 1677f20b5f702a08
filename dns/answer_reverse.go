package dns

import (
	"net/netip"
	"slices"

	miekg "github.com/miekg/dns"
)

// reverseOf returns the reverse DNS name of an address (RFC 1035, 3.5; RFC 3596, 2.5).
func reverseOf(a netip.Addr) string {
	name, _ := miekg.ReverseAddr(a.String()) // fails only for an invalid address
	return name
}

// reverseZones returns the reverse zones that exactly cover a prefix, at most 256. Zones end at octet or
// nibble boundaries, so 10.32.0.0/12 needs the 16 zones 32.10.in-addr.arpa to 47.10.in-addr.arpa.
func reverseZones(p netip.Prefix) []string {
	bitsPerLabel := 4 // of a label, in bits
	if p.Addr().Is4() {
		bitsPerLabel = 8
	}

	// Round the prefix length up to whole labels. Each value of the added bits is one zone.
	labels := max(1, (p.Bits()+bitsPerLabel-1)/bitsPerLabel)
	zones := make([]string, 1<<(labels*bitsPerLabel-p.Bits()))

	octets := p.Masked().Addr().AsSlice()
	// The added bits are in the octet last. If the zones end in the middle of it, they are in its upper nibble.
	last, shift := (labels*bitsPerLabel-1)/8, labels*bitsPerLabel%8
	first := octets[last]
	for i := range zones {
		octets[last] = first | byte(i<<shift)
		a, _ := netip.AddrFromSlice(octets)
		name := reverseOf(a)
		// The suffix, in-addr.arpa or ip6.arpa, has two more labels.
		start, _ := miekg.PrevLabel(name, labels+2)
		zones[i] = name[start:]
	}
	return zones
}

// InReverseZone reports whether domain lies entirely within the reverse zones of p. A table with that range never
// forwards queries for it.
func InReverseZone(domain string, p netip.Prefix) bool {
	return slices.ContainsFunc(reverseZones(p), func(zone string) bool {
		return miekg.IsSubDomain(zone, miekg.CanonicalName(domain))
	})
}

// appendPTRs appends the PTR records of a reverse name's node in a fixed order, since most clients use only the first:
// a name that only its container has, the container's canonical name, its other names, and then names without a
// container. owner is a compression pointer to the reverse name.
func (w *replyWriter) appendPTRs(t *Table, n *node, owner uint16) {
	entries := n.entriesOf(miekg.TypePTR)
	// Order the entries by pointerRank, which is 0, 1 or 2. The arrays keep the usual case free of allocations.
	var entryBuf [8]*entry
	served := entryBuf[:0]
	for rank := range 3 {
		for i := range entries {
			if e := &entries[i]; !t.isHidden(e) && t.pointerRank(e) == rank {
				served = append(served, e)
			}
		}
	}

	// The data of a PTR entry is its name. Several entries may have the same one, which is listed once.
	var nameBuf [8]string
	names := nameBuf[:0]
	if unique := t.uniqueName(served); unique != "" {
		names = append(names, unique)
	}
	for _, e := range served {
		if !slices.Contains(names, e.data) {
			names = append(names, e.data)
		}
	}

	for _, name := range names {
		if w.appendRecord(owner, miekg.TypePTR, name) == 0 {
			return
		}
	}
}

// uniqueName returns the first name in a container's PTR records that no other container has, or else ID.NAME, or "" if
// that cannot be formed. Cluster software names its peers by their reverse names, and replicas on different hosts often
// share all of theirs.
func (t *Table) uniqueName(pointers []*entry) string {
	for _, e := range pointers {
		if e.owner != "" && t.resolvesOnlyTo(e.data, e.owner) {
			return e.data
		}
	}

	if len(pointers) == 0 || !isShortID(pointers[0].owner) || 1+shortIDLen+len(pointers[0].data) > maxName+2 {
		return ""
	}
	return string([]byte{shortIDLen}) + pointers[0].owner + pointers[0].data
}

// findReplica resolves a query for ID.NAME, where ID is a container's short ID, to the addresses that this container
// has at NAME. It reports whether there are any. The table has records at such a name only for containers that have SRV
// records or several names, but a reverse lookup may return it for any.
func (t *Table) findReplica(q *query) (lookupResult, bool) {
	// The name is in wire form, so its first byte is the length of the first label.
	if len(q.lowerName) <= 1+shortIDLen+1 || q.lowerName[0] != shortIDLen {
		return lookupResult{}, false
	}

	// NAME must be a full name in the table's zones.
	result := t.find(q.lowerName[1+shortIDLen:])
	if result.node == nil || result.isShort {
		return lookupResult{}, false
	}

	entries := q.scratchNode.entries[:0]
	for _, e := range result.node.entries {
		if (e.rtype == miekg.TypeA || e.rtype == miekg.TypeAAAA) && e.owner == string(q.lowerName[1:1+shortIDLen]) &&
			!t.isHidden(&e) {
			entries = append(entries, e)
		}
	}

	// Without a name, the node has no virtual IP.
	q.scratchNode.name, q.scratchNode.entries = "", entries
	result.node = &q.scratchNode
	// The offset was computed for NAME, without the label of the ID.
	if result.zoneOffset != unknownZone {
		result.zoneOffset += 1 + shortIDLen
	}
	return result, len(entries) > 0
}

// pointerRank orders PTR records. A container's canonical name is the NAME of its ID.NAME record.
func (t *Table) pointerRank(e *entry) int {
	if e.owner == "" {
		return 2
	}
	var buf [1 + maxLabel + maxName + 2]byte
	name := append(append(append(buf[:0], byte(len(e.owner))), e.owner...), e.data...)
	if n := t.names.get(name); n != nil && len(n.entries) > 0 {
		return 0
	}
	return 1
}
