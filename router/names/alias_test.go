package names

import (
	"net/netip"
	"strings"
	"testing"

	"weft/dns"
)

func TestAliasWarnings(t *testing.T) {
	n := &Names{zone: newTestZone("weft.local.", gateway, true)}
	alias := func(from, to string) dns.Record {
		return dns.Record{Name: from + ".weft.local.", Target: to + ".weft.local."}
	}
	table := dns.NewTable("weft.local", nil, []dns.Record{
		{Name: "web.weft.local.", Addr: netip.MustParseAddr("10.32.0.1")}, alias("a", "b"), alias("b", "c"), alias("x", "y"), alias("y", "x"),
	})
	n.zone.table.Store(table)

	for _, c := range []struct{ from, to, want string }{
		{"www", "web", ""}, {"www", "nobody", ""}, {"www", "a", ""},
		{"web", "a", "has addresses"},
		{"c", "a", "forms a CNAME loop via a.weft.local."},
		{"a", "b", ""},
		{"a", "web", "weft dns-remove --cname b.weft.local. -h a.weft.local."},
		{"other", "x", ""}, // a ring of others
	} {
		got := strings.Join(n.AliasWarnings(c.from+".weft.local.", c.to+".weft.local."), "; ")
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s for %s: %q, want %q", c.from, c.to, got, c.want)
		}
	}
}
