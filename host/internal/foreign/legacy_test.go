package foreign

import (
	"encoding/binary"
	"net/netip"
	"testing"
)

// legacyEntry is one rule of ip_tables with a standard verdict.
func legacyEntry(in string, verdict int32) []byte {
	e := make([]byte, entrySize+targetSize+8)
	copy(e[entryIn:], in)
	for i := range len(in) {
		e[entryIn+32+i] = 0xff
	}
	binary.NativeEndian.PutUint16(e[entryTarget:], entrySize)
	binary.NativeEndian.PutUint16(e[entryTarget+2:], uint16(len(e)))
	binary.NativeEndian.PutUint32(e[entrySize+targetSize:], uint32(verdict))
	return e
}

func TestLegacyVerdict(t *testing.T) {
	const acceptIt, dropIt = -2, -1
	table := func(entries ...[]byte) *legacyTable {
		l := &legacyTable{}
		for i, e := range entries {
			if i == len(entries)-1 {
				l.policyAt[hookForward] = uint32(len(l.blob))
			}
			l.blob = append(l.blob, e...)
		}
		return l
	}

	for name, test := range map[string]struct {
		table *legacyTable
		want  bool
	}{
		"policy drop":             {table(legacyEntry("", dropIt)), true},
		"policy accept":           {table(legacyEntry("", acceptIt)), false},
		"accepted before":         {table(legacyEntry("weft", acceptIt), legacyEntry("", dropIt)), false},
		"another interface":       {table(legacyEntry("eth0", acceptIt), legacyEntry("", dropIt)), true},
		"dropped before":          {table(legacyEntry("weft", dropIt), legacyEntry("", acceptIt)), true},
		"cut off":                 {&legacyTable{blob: legacyEntry("", dropIt)[:90]}, false},
		"an entry without an end": {&legacyTable{blob: make([]byte, 200)}, false},
	} {
		if got := test.table.dropsBetween(hookForward, "weft", "weftwg"); got != test.want {
			t.Errorf("%s: %t", name, got)
		}
	}
}

func FuzzLegacyTable(f *testing.F) {
	f.Add(append(legacyEntry("weft", -1), legacyEntry("", -2)...), uint32(0), uint32(152))
	f.Fuzz(func(t *testing.T, blob []byte, entry, underflow uint32) {
		l := &legacyTable{blob: blob}
		l.firstRuleAt[hookForward], l.policyAt[hookForward] = entry, underflow
		l.dropsBetween(hookForward, "weft", "weftwg")
		l.dropsBetween(hookForward, "weft", "")
		m := Mesh{IPv4: netip.MustParsePrefix("10.32.0.0/12"), IPv6: netip.MustParsePrefix("fd00::/96")}
		l.tracedObstacles(m)
		l.builtinObstacles(m)
		l.ipv6 = true
		l.tracedObstacles(m)
	})
}
