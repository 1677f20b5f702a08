package dns

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"net/netip"
	"strings"

	miekg "github.com/miekg/dns"
)

// Record is one DNS record. Its type depends on the fields that are set: Addr makes an A or AAAA record and
// its PTR record, Port and Target an SRV record, Text a TXT record, and Target alone a CNAME. Records are
// comparable.
type Record struct {
	// Name is fully qualified and case-insensitive. A first label of "*" makes it a wildcard (RFC 4592).
	Name        string
	Addr        netip.Addr // IPv4 or IPv6
	Port        uint16
	Target      string // fully qualified; a CNAME's may be outside the domain
	Text        string // at most 255 bytes
	ContainerID string // the container's ID; empty if the name belongs to no container
	Host        string // peer ID of the host that registered it
	// Down marks an unhealthy container. Its record is served only if all records of that name and type are
	// down.
	Down bool
	// PrefixLen is the prefix length of the container's subnet. Zero means the default; see [Edit.SetSubnet].
	PrefixLen uint8
}

// Type returns "A", "AAAA", "SRV", "TXT" or "CNAME".
func (r Record) Type() string { return miekg.TypeToString[r.rrtype()] }

func (r Record) rrtype() uint16 {
	switch {
	case r.Addr.Is4():
		return miekg.TypeA
	case r.Addr.IsValid():
		return miekg.TypeAAAA
	case r.Port != 0:
		return miekg.TypeSRV
	case r.Text != "":
		return miekg.TypeTXT
	}
	return miekg.TypeCNAME
}

// canonicalIn returns the record in canonical form, or an error if it is not valid in the domain.
func (r Record) canonicalIn(domain string) (Record, error) {
	name, err := ParsePattern(r.Name, domain)
	if err != nil {
		return r, err
	}
	r.Name, r.Addr = name, r.Addr.Unmap().WithZone("")

	// The fields that are set determine the type. A port belongs with a target, in an SRV record.
	kinds := 0
	for _, isSet := range []bool{r.Addr.IsValid(), r.Text != "", r.Target != "" || r.Port != 0} {
		if isSet {
			kinds++
		}
	}
	if kinds != 1 {
		return r, fmt.Errorf("record %q: must have exactly one of an address, a text or a target", r.Name)
	}
	if len(r.Text) > 255 {
		return r, fmt.Errorf("record %q: text is longer than 255 bytes", r.Name)
	}

	if r.Target != "" || r.Port != 0 {
		if r.Target, err = ParseTarget(r.Target); err != nil {
			return r, err
		}
	}
	return r, nil
}

// entry is a record as it is stored in a node.
type entry struct {
	data      string // RDATA, names in it uncompressed
	owner     string
	rtype     uint16
	host      uint16 // index into the table's hosts
	down      bool
	prefixLen uint8 // prefix length of the address's subnet; zero for the default
}

// compare orders entries. It ignores health and subnet, which are not part of a record's identity.
func (e entry) compare(o entry) int {
	return cmp.Or(
		cmp.Compare(e.rtype, o.rtype),
		strings.Compare(e.data, o.data),
		cmp.Compare(e.host, o.host),
		strings.Compare(e.owner, o.owner),
	)
}

// rdata returns the RDATA of a record in canonical form.
func (r Record) rdata() string {
	switch r.rrtype() {
	case miekg.TypeA, miekg.TypeAAAA:
		return string(r.Addr.AsSlice())
	case miekg.TypeSRV: // RFC 2782: priority, weight, port, target
		b := binary.BigEndian.AppendUint16(make([]byte, 2, srvFixedLen+len(r.Target)+1), srvWeight)
		b = binary.BigEndian.AppendUint16(b, r.Port)
		return string(appendWire(b, r.Target))
	case miekg.TypeTXT:
		return string(append([]byte{byte(len(r.Text))}, r.Text...))
	}
	return toWire(r.Target)
}

// toRecord is the inverse of rdata. It returns false for the derived PTR entries.
func (e entry) toRecord(name string, host string) (Record, bool) {
	rec := Record{Name: fromWire(name), ContainerID: e.owner, Host: host, Down: e.down, PrefixLen: e.prefixLen}
	switch e.rtype {
	case miekg.TypeA, miekg.TypeAAAA:
		rec.Addr, _ = netip.AddrFromSlice([]byte(e.data))
	case miekg.TypeSRV:
		rec.Port, rec.Target = binary.BigEndian.Uint16([]byte(e.data[4:6])), fromWire(e.data[6:])
	case miekg.TypeTXT:
		rec.Text = e.data[1:]
	case miekg.TypeCNAME:
		rec.Target = fromWire(e.data)
	default:
		return rec, false
	}
	return rec, true
}
