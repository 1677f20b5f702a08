package dns

import (
	"net/netip"
	"strings"
	"testing"

	miekg "github.com/miekg/dns"
)

// The first reverse name of a container resolves to that container alone, whatever names it shares.
func TestFirstReverseNameIsUnique(t *testing.T) {
	const first, second = "aaaaaaaaaaaa", "bbbbbbbbbbbb"
	addrs := map[string]netip.Addr{first: netip.MustParseAddr("10.32.0.1"), second: netip.MustParseAddr("10.32.0.2")}
	container := func(id string, names ...string) (rs []Record) {
		for _, name := range names {
			rs = append(rs, Record{Name: name + ".weft.local.", Addr: addrs[id], ContainerID: id, Host: id})
		}
		return rs
	}
	s, server := start(t, Options{})

	for _, c := range []struct {
		own, other []string
		want       string
	}{
		{[]string{"db"}, []string{"cache"}, "db"},
		{[]string{"db"}, []string{"db"}, first + ".db db"},
		{[]string{"shop-db-1", first + ".shop-db-1", "db"}, []string{"db"}, "shop-db-1 db"},
		{[]string{"shop-db-1", first + ".shop-db-1", "db"}, []string{"shop-db-1", "db"}, first + ".shop-db-1 shop-db-1 db"},
		{[]string{"shop-db-1", first + ".shop-db-1", "db1"}, []string{"shop-db-1"}, "db1 shop-db-1"},
		{[]string{"job", "db._oneoff"}, []string{"db"}, "job"},
	} {
		ranges := []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12")}
		s.SetTable(NewTable(DefaultDomain, ranges, append(container(first, c.own...), container(second, c.other...)...)))

		var names []string
		for _, rr := range ask(t, "udp", server, question(reverseOf(addrs[first]), miekg.TypePTR)).Answer {
			names = append(names, rr.(*miekg.PTR).Ptr)
		}
		if got := strings.ReplaceAll(strings.Join(names, " "), ".weft.local.", ""); got != c.want {
			t.Fatalf("%v beside %v: reverse names %q, want %q", c.own, c.other, got, c.want)
		}

		forward := ask(t, "udp", server, question(names[0], miekg.TypeA)).Answer
		if len(forward) != 1 || forward[0].(*miekg.A).A.String() != "10.32.0.1" {
			t.Errorf("%s resolves to %v, want only 10.32.0.1", names[0], forward)
		}
	}

	if m := ask(t, "udp", server, question("cccccccccccc.db.weft.local.", miekg.TypeA)); m.Rcode != miekg.RcodeNameError {
		t.Errorf("reply for an unknown ID = %v, want NXDOMAIN", m)
	}
}
