package dns

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"
	"strings"

	miekg "github.com/miekg/dns"
)

// Table holds the authoritative data: one domain and the reverse zones of some address ranges. It is
// immutable and safe for concurrent use. [Table.Edit] derives a modified table at a cost independent of its
// size.
type Table struct {
	domain            string          // in text
	apex              string          // in wire form
	secondApex        string          // the apex of SecondDomain
	zones             map[string]bool // apexes
	ranges            []netip.Prefix
	names             *trie        // every name that exists
	wildcardCount     int          // names that begin with "*", counted once for each host
	nonDefaultEntries int          // the number of entries outside the default subnet
	downEntries       int          // the number of entries of unhealthy containers
	defaultSubnet     netip.Prefix // the default subnet
	hosts             *hostList
	virtualIPs        VirtualIPs
	ipv6              *ipv6View    // nil: no records are derived
	absent            *AbsentNames // may be nil
	soaData           string       // RDATA
	nsData            string       // RDATA
}

// node is one name, with its records as entries. It exists if it or a name below it (RFC 8020) has entries of hosts
// that are not hidden, or if it is an apex.
type node struct {
	hash        uint64            // of name
	name        string            // wire form, lower case
	next        *node             // in a chain of the trie
	entries     []entry           // sorted
	descendants *descendantCounts // nil if there are none
	isApex      bool
	editedBy    *editToken // the edit that may change the node in place
	inlineEntry [1]entry   // inline storage for a single entry, for cache locality
}

// descendantCounts counts the names below a node, for each host. Hiding a host can then remove its names, and the
// ancestors that only they kept in existence, without a change to any node.
type descendantCounts struct {
	hosts    []hostDescendants
	editedBy *editToken // the edit that may change it in place
}

// hostDescendants counts the descendants that have entries of one host.
type hostDescendants struct {
	host      uint16
	nameCount int
}

// NewTable returns a table for a domain. It answers PTR queries for addresses in ranges; others are
// forwarded. Invalid records are skipped; see [Edit.Add]. The arguments are not retained.
func NewTable(domain string, ranges []netip.Prefix, records []Record) *Table {
	t := &Table{
		domain: miekg.CanonicalName(domain),
		zones:  make(map[string]bool),
		names:  newTrie(),
		hosts:  &hostList{index: map[string]uint16{}},
	}
	t.apex = toWire(t.domain)
	t.nsData = toWire("ns.dns." + t.domain)
	t.soaData = string(soaData(t.nsData, t.apex))

	// The table is authoritative for the domain, its mirror, and the reverse zones of the ranges.
	t.zones[t.apex] = true
	if d := SecondDomain(domain); d != "" {
		t.secondApex = toWire(d)
		t.zones[t.secondApex] = true
	}
	for _, p := range ranges {
		if p.IsValid() {
			t.ranges = append(t.ranges, p)
			for _, z := range reverseZones(p) {
				t.zones[toWire(z)] = true
			}
		}
	}

	// Each zone's apex exists even without records.
	e := t.Edit()
	for apex := range t.zones {
		e.updateNode(apex, func(n *node) { n.isApex = true })
		// If the zone lies within another zone, the names between their apexes must exist.
		for parent := apex; ; {
			// Drop the first label. In wire form, that begins with its length.
			parent = parent[1+parent[0]:]
			if len(parent) < 2 || t.zoneOf([]byte(parent)) < 0 {
				break
			}
			// The empty host is never hidden, so a descendant of that host keeps the name in existence.
			emptyHost, _ := e.ensureHost("")
			e.updateNode(parent, func(n *node) { n.descendants = n.descendants.add(emptyHost, 1, e.token) })
		}
	}

	for _, r := range records {
		_ = e.Add(r)
	}
	return e.Done()
}

// soaData returns the RDATA of the SOA record. Its last field is overwritten with the TTL in each answer (RFC
// 2308, 3). The serial is constant, because the zone is never transferred.
func soaData(ns, apex string) []byte {
	b := append([]byte(ns), "\x0ahostmaster"+apex...)
	for _, v := range []uint32{1, 3600, 600, 86400, 0} { // serial, refresh, retry, expire, minimum
		b = binary.BigEndian.AppendUint32(b, v)
	}
	return b
}

// zoneOf returns the offset of the closest enclosing zone's apex in a lower-case wire-form name, or -1.
func (t *Table) zoneOf(name []byte) int {
	// Only names under "arpa" need the map of reverse zones. The others are compared with just the two domains.
	mayBeReverse := len(t.zones) > 1 && len(name) > 6 && string(name[len(name)-6:]) == "\x04arpa\x00"
	for off := 0; off < len(name) && name[off] != 0; off += 1 + int(name[off]) {
		rest := name[off:]
		if string(rest) == t.apex || string(rest) == t.secondApex {
			return off
		}
		if mayBeReverse && t.zones[string(rest)] {
			return off
		}
	}
	return -1
}

// exists reports whether a name currently exists.
func (t *Table) exists(n *node) bool {
	return n != nil && (t.anyServed(n.entries) || n.isApex || t.servesDescendant(n))
}

func (t *Table) servesDescendant(n *node) bool {
	return n.descendants != nil && slices.ContainsFunc(n.descendants.hosts, func(h hostDescendants) bool {
		return !t.hosts.list[h.host].Hidden
	})
}

func (t *Table) anyServed(es []entry) bool {
	for i := range es {
		if !t.isHidden(&es[i]) {
			return true
		}
	}
	return false
}

// entriesOf returns the entries of one type.
func (n *node) entriesOf(rtype uint16) []entry {
	entries := n.entries
	from := 0
	// The entries are sorted by type. Most nodes have so few that a linear scan is faster than a binary search.
	if len(entries) > 16 {
		from, _ = slices.BinarySearchFunc(entries, rtype, func(e entry, t uint16) int {
			return cmp.Compare(e.rtype, t)
		})
	}
	for from < len(entries) && entries[from].rtype < rtype {
		from++
	}

	to := from
	for to < len(entries) && entries[to].rtype == rtype {
		to++
	}
	return entries[from:to]
}

// Lookup returns the addresses of a name in answer order, or nil if it is unknown. The name is a single label
// or fully qualified; case and a trailing dot are ignored. CNAMEs are followed within the table.
//
// The client is in the given mesh subnets; nil means any. Container addresses carry
// the prefix length of their subnet, and others are host prefixes.
func (t *Table) Lookup(subnets []netip.Prefix, name string) []netip.Prefix {
	wire := make([]byte, maxName+2)
	n, err := miekg.PackDomainName(miekg.CanonicalName(name), wire, 0, nil, false)
	if name == "" || err != nil {
		return nil
	}

	// Follow CNAME records. A chain that is too long, or a loop, has no addresses.
	current := wire[:n]
	for range maxAliases {
		result, _ := t.findOrTasks(current)
		if result.node == nil {
			return nil
		}
		if cname, ok := t.aliasToFollow(result.node, miekg.TypeA); ok {
			current = []byte(cname)
			continue
		}

		var addrs []netip.Prefix
		for _, rtype := range []uint16{miekg.TypeA, miekg.TypeAAAA} {
			entries := result.node.entriesOf(rtype)
			for _, p := range t.pick(nil, entries, subnets, len(entries)) {
				e := &entries[p.index]
				a, _ := netip.AddrFromSlice([]byte(e.data))
				bits := a.BitLen()
				if e.owner != "" && a.Is4() {
					bits = t.subnetBits(e)
				}
				addrs = append(addrs, netip.PrefixFrom(a, bits))
			}
		}
		return addrs
	}
	return nil
}

// Records returns the records that are not hidden, with lower-case names, sorted by name, type and data.
func (t *Table) Records() []Record {
	var rs []Record
	t.names.forEach(func(name string, n *node) { rs = t.appendServed(rs, name, n) })
	slices.SortFunc(rs, Record.compare)
	return rs
}

// VisibleRecords is like Records for one fully qualified name.
func (t *Table) VisibleRecords(name string) []Record {
	wire := toWire(miekg.CanonicalName(name))
	return t.appendServed(nil, wire, t.names.get([]byte(wire)))
}

func (t *Table) appendServed(records []Record, name string, n *node) []Record {
	if n == nil || name[0] == idKeyPrefix {
		return records
	}

	for _, x := range n.entries {
		if h := t.hosts.list[x.host]; !h.Hidden {
			if r, ok := x.toRecord(name, h.name); ok {
				records = append(records, r)
			}
		}
	}
	return records
}

func (r Record) compare(o Record) int {
	return cmp.Or(
		strings.Compare(r.Name, o.Name),
		cmp.Compare(r.rrtype(), o.rrtype()),
		r.Addr.Compare(o.Addr),
		strings.Compare(r.Target, o.Target),
		cmp.Compare(r.Port, o.Port),
		strings.Compare(r.Text, o.Text),
		strings.Compare(r.Host, o.Host),
		strings.Compare(r.ContainerID, o.ContainerID),
	)
}

// Diff returns the sorted records added and removed since old, a table that t was derived from. A change of
// Down appears in both. The cost is proportional to the changes, or to the whole table if a host was hidden
// or unhidden.
func (t *Table) Diff(old *Table) (added, removed []Record) {
	visit := func(name string, oldNode, newNode *node) {
		before, now := old.appendServed(nil, name, oldNode), t.appendServed(nil, name, newNode)
		added, removed = appendDifference(added, now, before), appendDifference(removed, before, now)
	}

	// Hiding a host changes which records are served without changing any node, so then all names must be compared.
	if old.sameHidden(t) {
		old.names.forEachDifferent(t.names, visit)
	} else {
		t.names.forEach(func(name string, is *node) { visit(name, old.names.get([]byte(name)), is) })
		old.names.forEach(func(name string, was *node) {
			if t.names.get([]byte(name)) == nil {
				visit(name, was, nil)
			}
		})
	}

	slices.SortFunc(added, Record.compare)
	slices.SortFunc(removed, Record.compare)
	return added, removed
}

// appendDifference appends the records of some that are not in others. Both may hold thousands.
func appendDifference(records, some, others []Record) []Record {
	set := make(map[Record]bool, len(others))
	for _, r := range others {
		set[r] = true
	}
	for _, r := range some {
		if !set[r] {
			records = append(records, r)
		}
	}
	return records
}
