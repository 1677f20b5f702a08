package dns

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	miekg "github.com/miekg/dns"
)

// Edit is a set of changes to a table, visible only in the table that Done returns. It is not safe for
// concurrent use.
type Edit struct {
	table Table
	token *editToken
}

// Edit starts a set of changes to t.
func (t *Table) Edit() *Edit { return &Edit{table: *t, token: new(editToken)} }

// SetSubnet sets the default subnet, which applies to container records whose PrefixLen is zero.
func (e *Edit) SetSubnet(p netip.Prefix) { e.table.defaultSubnet = p }

// Done returns the modified table. The Edit must not be used afterwards.
func (e *Edit) Done() *Table {
	t := e.table
	*e = Edit{}
	return &t
}

// Add adds a record, or updates Down and PrefixLen of an existing one. It changes nothing and returns an error
// if the record is invalid or the table already has 65,536 other hosts.
func (e *Edit) Add(rec Record) error {
	rec, err := rec.canonicalIn(e.table.domain)
	if err != nil {
		return err
	}

	// Name and data share one allocation, because they are read together.
	nameAndData := string(append(appendWire(nil, rec.Name), rec.rdata()...))
	name := nameAndData[:len(rec.Name)+1]
	host, ok := e.ensureHost(rec.Host)
	if !ok {
		return fmt.Errorf("record %q: more than %d hosts", rec.Name, maxHosts)
	}

	stored := entry{
		data:      nameAndData[len(name):],
		owner:     rec.ContainerID,
		rtype:     rec.rrtype(),
		host:      host,
		down:      rec.Down,
		prefixLen: rec.PrefixLen,
	}
	e.addEntry(name, stored)
	// Two further entries are derived from an address: one that finds the container by its short ID, and the PTR
	// record.
	if key, byID, ok := idEntry(rec, name, stored); ok {
		e.addEntry(key, byID)
	}
	if rev, ok := e.reverseName(rec); ok {
		e.addEntry(rev,
			entry{data: name, owner: rec.ContainerID, rtype: miekg.TypePTR, host: stored.host, down: rec.Down})
	}
	return nil
}

// Remove removes a record if it exists, ignoring Down and PrefixLen.
func (e *Edit) Remove(rec Record) {
	rec, err := rec.canonicalIn(e.table.domain)
	if err != nil {
		return
	}
	host, ok := e.table.hosts.index[rec.Host]
	if !ok {
		return
	}

	name := toWire(rec.Name)
	stored := entry{data: rec.rdata(), owner: rec.ContainerID, rtype: rec.rrtype(), host: host}
	e.removeEntry(name, stored)
	// Remove the entries that Add has derived from the record, too.
	if key, byID, ok := idEntry(rec, name, stored); ok {
		e.removeEntry(key, byID)
	}
	if rev, ok := e.reverseName(rec); ok {
		e.removeEntry(rev, entry{data: name, owner: rec.ContainerID, rtype: miekg.TypePTR, host: host})
	}
}

// reverseName returns the PTR name for a record, if that is in one of the table's zones.
func (e *Edit) reverseName(r Record) (string, bool) {
	if !r.Addr.IsValid() || r.Name[0] == '*' || e.table.isIDName(r) ||
		IsOneOffName(strings.TrimSuffix(r.Name, "."+e.table.domain)) {
		return "", false
	}
	rev := toWire(reverseOf(r.Addr))
	return rev, e.table.zoneOf([]byte(rev)) >= 0
}

// isIDName reports whether a record is the ID.NAME.DOMAIN target of a container's SRV records, which gets no PTR
// record.
func (t *Table) isIDName(r Record) bool {
	name, ok := strings.CutPrefix(r.Name, r.ContainerID+".")
	return ok && r.ContainerID != "" && name != t.domain
}

// updateNode applies update to a name's node. It creates the node if necessary and removes it if it ends up empty.
func (e *Edit) updateNode(name string, update func(*node)) {
	n := e.table.names.get([]byte(name))
	switch {
	case n == nil:
		n = &node{editedBy: e.token}
		n.entries = n.inlineEntry[:0]
	case n.editedBy != e.token:
		// The node belongs to an earlier table, which may still be serving queries, so this edit needs its own copy.
		old := n
		n = &node{descendants: old.descendants, isApex: old.isApex, editedBy: e.token, next: old.next}
		n.entries = n.inlineEntry[:0]
		if len(old.entries) > 1 {
			n.entries = make([]entry, 0, len(old.entries)+1)
		}
		n.entries = append(n.entries, old.entries...)
	}

	update(n)
	if len(n.entries) == 0 && n.descendants == nil && !n.isApex {
		n = nil
	}
	e.table.names = e.table.names.set(name, n, e.token)
}

// addEntry adds an entry to a name, or replaces an equal one.
func (e *Edit) addEntry(name string, added entry) {
	firstOfHost := false
	e.updateNode(name, func(n *node) {
		firstOfHost = !hasEntryOfHost(n.entries, added.host)
		i, has := slices.BinarySearchFunc(n.entries, added, entry.compare)
		if has {
			e.table.countEntry(n.entries[i], -1)
			n.entries[i] = added
		} else {
			n.entries = slices.Insert(n.entries, i, added)
		}
		e.table.countEntry(added, 1)
	})

	if firstOfHost {
		e.countInAncestors(name, added.host, 1)
	}
}

// removeEntry removes an entry from a name, if it is there.
func (e *Edit) removeEntry(name string, removed entry) {
	if e.table.names.get([]byte(name)) == nil {
		return
	}

	lastOfHost := false
	e.updateNode(name, func(n *node) {
		i, has := slices.BinarySearchFunc(n.entries, removed, entry.compare)
		if has {
			e.table.countEntry(n.entries[i], -1)
			n.entries = slices.Delete(n.entries, i, i+1)
			lastOfHost = !hasEntryOfHost(n.entries, removed.host)
		}
	})

	if lastOfHost {
		e.countInAncestors(name, removed.host, -1)
	}
}

// countEntry updates the counts of the entries for which it matters who the client is.
func (t *Table) countEntry(e entry, delta int) {
	if e.down {
		t.downEntries += delta
	}
	if e.prefixLen > 0 {
		t.nonDefaultEntries += delta
	}
}

// countInAncestors records that a name has gained its first entry of a host (delta 1) or lost its last (delta -1). It
// updates the descendant counts of the name's ancestors, up to the zone's apex.
func (e *Edit) countInAncestors(name string, host uint16, delta int) {
	// The index by short ID is in no zone.
	if name[0] == idKeyPrefix {
		return
	}
	if strings.HasPrefix(name, "\x01*") {
		e.table.wildcardCount += delta
	}

	for {
		if isApex := e.table.zones[name]; isApex {
			return
		}
		name = name[1+name[0]:]
		e.updateNode(name, func(n *node) { n.descendants = n.descendants.add(host, delta, e.token) })
	}
}

// add adjusts one host's count by delta, in time proportional to the number of hosts counted. It returns the counts to
// use from now on: a copy unless they belong to this edit already, or nil if none is left. b may be nil.
func (c *descendantCounts) add(host uint16, delta int, token *editToken) *descendantCounts {
	switch {
	case c == nil:
		c = &descendantCounts{editedBy: token}
	case c.editedBy != token:
		c = &descendantCounts{hosts: append(make([]hostDescendants, 0, len(c.hosts)+1), c.hosts...), editedBy: token}
	}

	i := slices.IndexFunc(c.hosts, func(h hostDescendants) bool { return h.host == host })
	if i < 0 {
		i = len(c.hosts)
		c.hosts = append(c.hosts, hostDescendants{host: host})
	}

	c.hosts[i].nameCount += delta
	if c.hosts[i].nameCount == 0 {
		c.hosts = slices.Delete(c.hosts, i, i+1)
	}
	if len(c.hosts) == 0 {
		return nil
	}
	return c
}

func hasEntryOfHost(es []entry, host uint16) bool {
	return slices.ContainsFunc(es, func(e entry) bool { return e.host == host })
}
