package dns

import (
	"net/netip"
	"strings"

	miekg "github.com/miekg/dns"
)

// AllRecords is like [Table.VisibleRecords], but includes the records of hidden hosts.
func (t *Table) AllRecords(name string) (rs []Record) {
	wire := toWire(miekg.CanonicalName(name))
	n := t.names.get([]byte(wire))
	if n == nil {
		return nil
	}

	for _, x := range n.entries {
		if r, ok := x.toRecord(wire, t.hosts.list[x.host].name); ok {
			rs = append(rs, r)
		}
	}
	return rs
}

// SameAt reports whether [Table.AllRecords] is certain to return the same for both tables. Its cost does not depend
// on the number of records.
func (t *Table) SameAt(other *Table, name string) bool {
	wire := []byte(toWire(miekg.CanonicalName(name)))
	return t.names.get(wire) == other.names.get(wire)
}

// Domain returns the table's domain, with the trailing dot.
func (t *Table) Domain() string { return t.domain }

// Subnet returns the default subnet: see [Edit.SetSubnet].
func (t *Table) Subnet() netip.Prefix { return t.defaultSubnet }

// Host returns the state of a host: see [Edit.SetHost].
func (t *Table) Host(host string) HostState {
	if i, ok := t.hosts.index[host]; ok {
		return t.hosts.list[i].HostState
	}
	return HostState{}
}

// Wildcard returns the wildcard name whose records answer a fully qualified name, or "" if there is none.
func (t *Table) Wildcard(name string) string {
	wire := toWire(miekg.CanonicalName(name))
	if n := t.find([]byte(wire)).node; n != nil && n.name != wire && strings.HasPrefix(n.name, "\x01*") {
		return fromWire(n.name)
	}
	return ""
}
