package dns

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	miekg "github.com/miekg/dns"
)

// Table holds the authoritative data: one domain and the reverse zones of some address ranges. It is
// immutable and safe for concurrent use. [Table.Edit] derives a modified table at a cost independent of its
// size.
type Table struct {
	domain    string              // in text
	apex      string              // in wire form
	second    string              // the apex of SecondDomain
	zones     map[string]struct{} // apexes
	ranges    []netip.Prefix
	names     *trie        // every name that exists
	wildcards int          // how many of them begin with "*"
	subnetted int          // number of entries outside the default subnet
	subnet    netip.Prefix // the default subnet
	hosts     *hosts
	virtual   VirtualIPs
	ipv6      *ipv6View // nil: no records are derived
	soa       string    // RDATA
	ns        string    // RDATA
}

// node is one name. It exists if it or a name below it (RFC 8020) has entries of hosts that are not
// hidden, or if it is an apex.
type node struct {
	hash    uint64  // of name
	name    string  // wire form, lower case
	next    *node   // in a chain of the trie
	entries []entry // sorted
	below   *below  // nil: nothing
	apex    bool
	by      *edit    // may change the node in place
	one     [1]entry // inline storage for a single entry, for cache locality
}

// below counts a name's descendants.
type below struct {
	hosts []belowHost
	by    *edit // may change it in place
}

// belowHost counts the descendants that have entries of one host.
type belowHost struct {
	host  uint16
	names int
}

// NewTable returns a table for a domain. It answers PTR queries for addresses in ranges; others are
// forwarded. Invalid records are skipped; see [Edit.Add]. The arguments are not retained.
func NewTable(domain string, ranges []netip.Prefix, records []Record) *Table {
	t := &Table{
		domain: miekg.CanonicalName(domain),
		zones:  make(map[string]struct{}),
		names:  newTrie(),
		hosts:  &hosts{index: map[string]uint16{}},
	}
	t.apex = toWire(t.domain)
	t.ns = toWire("ns.dns." + t.domain)
	t.soa = string(soaData(t.ns, t.apex))

	t.zones[t.apex] = struct{}{}
	if d := SecondDomain(domain); d != "" {
		t.second = toWire(d)
		t.zones[t.second] = struct{}{}
	}
	for _, p := range ranges {
		if p.IsValid() {
			t.ranges = append(t.ranges, p)
			for _, z := range reverseZones(p) {
				t.zones[toWire(z)] = struct{}{}
			}
		}
	}

	e := t.Edit()
	for z := range t.zones {
		e.change(z, func(n *node) { n.apex = true })
		// If the zone lies within another zone, the names between their apexes must exist.
		for up := z; ; {
			up = up[1+up[0]:]
			if len(up) < 2 || t.zoneOf([]byte(up)) < 0 {
				break
			}
			// The empty host is never hidden.
			always, _ := e.host("")
			e.change(up, func(n *node) { n.below = n.below.add(always, 1, e.by) })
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

// Edit is a set of changes to a table, visible only in the table that Done returns. It is not safe for
// concurrent use.
type Edit struct {
	t  Table
	by *edit
}

// Edit starts a set of changes to t.
func (t *Table) Edit() *Edit { return &Edit{t: *t, by: new(edit)} }

// SetSubnet sets the default subnet, which applies to container records whose Subnet is zero.
func (e *Edit) SetSubnet(p netip.Prefix) { e.t.subnet = p }

// Done returns the modified table. The Edit must not be used afterwards.
func (e *Edit) Done() *Table {
	t := e.t
	*e = Edit{}
	return &t
}

// Add adds a record, or updates Down and Subnet of an existing one. It changes nothing and returns an error
// if the record is invalid or the table already has 65,536 other hosts.
func (e *Edit) Add(rec Record) error {
	rec, err := rec.checked(e.t.domain)
	if err != nil {
		return err
	}

	// Name and data share one allocation, because they are read together.
	both := string(append(appendWire(nil, rec.Name), rec.rdata()...))
	name := both[:len(rec.Name)+1]
	host, ok := e.host(rec.Host)
	if !ok {
		return fmt.Errorf("record %q: more than %d hosts", rec.Name, maxHosts)
	}

	stored := entry{
		data:  both[len(name):],
		owner: rec.Owner,
		rtype: rec.rrtype(),
		host:  host,
		down:  rec.Down,
		bits:  rec.Subnet,
	}
	e.put(name, stored)
	if key, byID, ok := idEntry(rec, name, stored); ok {
		e.put(key, byID)
	}
	if rev, ok := e.reverse(rec); ok {
		e.put(rev, entry{data: name, owner: rec.Owner, rtype: miekg.TypePTR, host: stored.host, down: rec.Down})
	}
	return nil
}

// Remove removes a record if it exists, ignoring Down and Subnet.
func (e *Edit) Remove(rec Record) {
	rec, err := rec.checked(e.t.domain)
	if err != nil {
		return
	}
	host, ok := e.t.hosts.index[rec.Host]
	if !ok {
		return
	}

	name := toWire(rec.Name)
	stored := entry{data: rec.rdata(), owner: rec.Owner, rtype: rec.rrtype(), host: host}
	e.take(name, stored)
	if key, byID, ok := idEntry(rec, name, stored); ok {
		e.take(key, byID)
	}
	if rev, ok := e.reverse(rec); ok {
		e.take(rev, entry{data: name, owner: rec.Owner, rtype: miekg.TypePTR, host: host})
	}
}

// reverse returns the PTR name for a record, if that is in one of the table's zones.
func (e *Edit) reverse(r Record) (string, bool) {
	if !r.Addr.IsValid() || r.Name[0] == '*' || e.t.byID(r) ||
		IsOneOffName(strings.TrimSuffix(r.Name, "."+e.t.domain)) {
		return "", false
	}
	rev := toWire(reverseOf(r.Addr))
	return rev, e.t.zoneOf([]byte(rev)) >= 0
}

// byID reports whether a record is the ID.NAME.DOMAIN target of a container's SRV records, which gets no PTR
// record.
func (t *Table) byID(r Record) bool {
	name, ok := strings.CutPrefix(r.Name, r.Owner+".")
	return ok && r.Owner != "" && name != t.domain
}

// change applies update to a name's node. It creates the node if necessary and removes it if it ends up empty.
func (e *Edit) change(name string, update func(*node)) {
	n := e.t.names.get([]byte(name))
	switch {
	case n == nil:
		n = &node{by: e.by}
		n.entries = n.one[:0]
	case n.by != e.by:
		old := n
		n = &node{below: old.below, apex: old.apex, by: e.by, next: old.next}
		n.entries = n.one[:0]
		if len(old.entries) > 1 {
			n.entries = make([]entry, 0, len(old.entries)+1)
		}
		n.entries = append(n.entries, old.entries...)
	}

	update(n)
	if len(n.entries) == 0 && n.below == nil && !n.apex {
		n = nil
	}
	e.t.names = e.t.names.set(name, n, e.by)
}

func (e *Edit) put(name string, added entry) {
	first := false
	e.change(name, func(n *node) {
		first = !ofHost(n.entries, added.host)
		i, has := slices.BinarySearchFunc(n.entries, added, entry.compare)
		if has {
			e.t.countSubnetted(n.entries[i], -1)
			n.entries[i] = added
		} else {
			n.entries = slices.Insert(n.entries, i, added)
		}
		e.t.countSubnetted(added, 1)
	})

	if first {
		e.count(name, added.host, 1)
	}
}

func (e *Edit) take(name string, removed entry) {
	if e.t.names.get([]byte(name)) == nil {
		return
	}

	last := false
	e.change(name, func(n *node) {
		i, has := slices.BinarySearchFunc(n.entries, removed, entry.compare)
		if has {
			e.t.countSubnetted(n.entries[i], -1)
			n.entries = slices.Delete(n.entries, i, i+1)
			last = !ofHost(n.entries, removed.host)
		}
	})

	if last {
		e.count(name, removed.host, -1)
	}
}

func (t *Table) countSubnetted(x entry, by int) {
	if x.bits > 0 {
		t.subnetted += by
	}
}

// count updates the descendant counts of a name's ancestors, up to the zone apex.
func (e *Edit) count(name string, host uint16, by int) {
	if name[0] == idMark {
		return
	}
	if strings.HasPrefix(name, "\x01*") {
		e.t.wildcards += by
	}

	for {
		if _, apex := e.t.zones[name]; apex {
			return
		}
		name = name[1+name[0]:]
		e.change(name, func(n *node) { n.below = n.below.add(host, by, e.by) })
	}
}

// add adjusts one host's count, in time proportional to the number of hosts counted.
func (b *below) add(host uint16, names int, by *edit) *below {
	switch {
	case b == nil:
		b = &below{by: by}
	case b.by != by:
		b = &below{hosts: append(make([]belowHost, 0, len(b.hosts)+1), b.hosts...), by: by}
	}

	i := slices.IndexFunc(b.hosts, func(h belowHost) bool { return h.host == host })
	if i < 0 {
		i = len(b.hosts)
		b.hosts = append(b.hosts, belowHost{host: host})
	}

	b.hosts[i].names += names
	if b.hosts[i].names == 0 {
		b.hosts = slices.Delete(b.hosts, i, i+1)
	}
	if len(b.hosts) == 0 {
		return nil
	}
	return b
}

func ofHost(es []entry, host uint16) bool {
	return slices.ContainsFunc(es, func(e entry) bool { return e.host == host })
}

// zoneOf returns the offset of the closest enclosing zone's apex in a lower-case wire-form name, or -1.
func (t *Table) zoneOf(name []byte) int {
	reverse := len(t.zones) > 1 && len(name) > 6 && string(name[len(name)-6:]) == "\x04arpa\x00"
	for off := 0; off < len(name) && name[off] != 0; off += 1 + int(name[off]) {
		rest := name[off:]
		if string(rest) == t.apex || string(rest) == t.second {
			return off
		}
		if reverse {
			if _, ok := t.zones[string(rest)]; ok {
				return off
			}
		}
	}
	return -1
}

// exists reports whether a name currently exists.
func (t *Table) exists(n *node) bool {
	return n != nil && (t.anyShown(n.entries) || n.apex || t.shownBelow(n))
}

func (t *Table) shownBelow(n *node) bool {
	return n.below != nil && slices.ContainsFunc(n.below.hosts, func(h belowHost) bool {
		return !t.hosts.list[h.host].Hidden
	})
}

func (t *Table) anyShown(es []entry) bool {
	for i := range es {
		if !t.hosts.list[es[i].host].Hidden {
			return true
		}
	}
	return false
}

// of returns the entries of one type.
func (n *node) of(rtype uint16) []entry {
	entries := n.entries
	from := 0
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
func (t *Table) Lookup(name string) (addrs []netip.Addr) {
	for _, p := range t.LookupFrom(nil, name) {
		addrs = append(addrs, p.Addr())
	}
	return addrs
}

// LookupFrom is [Table.Lookup] for a client in the given mesh subnets; nil means any. Container addresses
// carry the prefix length of their subnet, and others are host prefixes.
func (t *Table) LookupFrom(subnets []netip.Prefix, name string) []netip.Prefix {
	wire := make([]byte, maxName+2)
	n, err := miekg.PackDomainName(miekg.CanonicalName(name), wire, 0, nil, false)
	if name == "" || err != nil {
		return nil
	}

	at := wire[:n]
	for range maxAliases {
		result, _ := t.findOrTasks(at)
		if result.node == nil {
			return nil
		}
		if cname, ok := t.alias(result.node, miekg.TypeA); ok {
			at = []byte(cname)
			continue
		}

		var addrs []netip.Prefix
		for _, rtype := range []uint16{miekg.TypeA, miekg.TypeAAAA} {
			entries := result.node.of(rtype)
			for _, p := range t.pick(nil, entries, subnets, len(entries)) {
				e := &entries[p.at]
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
	t.names.all(func(name string, n *node) { rs = t.appendShown(rs, name, n) })
	slices.SortFunc(rs, Record.compare)
	return rs
}

// At is like Records for one fully qualified name.
func (t *Table) At(name string) []Record {
	wire := toWire(miekg.CanonicalName(name))
	return t.appendShown(nil, wire, t.names.get([]byte(wire)))
}

func (t *Table) appendShown(records []Record, name string, n *node) []Record {
	if n == nil || name[0] == idMark {
		return records
	}

	for _, x := range n.entries {
		if h := t.hosts.list[x.host]; !h.Hidden {
			if r, ok := x.record(name, h.name); ok {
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
		strings.Compare(r.Owner, o.Owner),
	)
}

// Since returns the sorted records added and removed since old, a table that t was derived from. A change of
// Down appears in both. The cost is proportional to the changes, or to the whole table if a host was hidden
// or unhidden.
func (t *Table) Since(old *Table) (came, went []Record) {
	visit := func(name string, was, is *node) {
		before, now := old.appendShown(nil, name, was), t.appendShown(nil, name, is)
		came, went = appendOthers(came, now, before), appendOthers(went, before, now)
	}

	if old.sameHidden(t) {
		old.names.differ(t.names, visit)
	} else {
		t.names.all(func(name string, is *node) { visit(name, old.names.get([]byte(name)), is) })
		old.names.all(func(name string, was *node) {
			if t.names.get([]byte(name)) == nil {
				visit(name, was, nil)
			}
		})
	}

	slices.SortFunc(came, Record.compare)
	slices.SortFunc(went, Record.compare)
	return came, went
}

// appendOthers appends the records of some that are not in others. Both may hold thousands.
func appendOthers(records, some, others []Record) []Record {
	set := make(map[Record]struct{}, len(others))
	for _, r := range others {
		set[r] = struct{}{}
	}
	for _, r := range some {
		if _, ok := set[r]; !ok {
			records = append(records, r)
		}
	}
	return records
}
