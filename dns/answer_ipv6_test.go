package dns

import (
	"net/netip"
	"slices"
	"testing"

	miekg "github.com/miekg/dns"
)

// dualStackHosts is a mesh in which h1 is this host, "old" has no IPv6 and the path to "narrow" is too small for it.
// The network "other" and one address in "back" have only IPv4.
type dualStackHosts struct{}

var ipv4OnlyClient = Network{Name: "back", Addr: netip.MustParsePrefix("10.40.2.200/24"), Mesh: true}

func (d dualStackHosts) Local(addr netip.Prefix) bool { return d.Has("h1", addr) }
func (dualStackHosts) Reaches(host string) bool       { return host != "narrow" }
func (dualStackHosts) Has(host string, addr netip.Prefix) bool {
	return host != "old" && addr.Masked() != other.Addr.Masked() && addr != ipv4OnlyClient.Addr
}

func dualStackTable() *Table {
	on := func(host string, r Record) Record { r.Host = host; return r }
	down := addressRecord("sick", "10.40.2.31/24", "s1")
	down.Down = true
	prefix := netip.MustParsePrefix("fd00:1::/96")
	e := NewTable("weft.local", append(mustPrefixes("10.32.0.0/12"), prefix), append(projects().Records(),
		on("h2", addressRecord("api", "10.40.2.21/24", "a1")),
		on("old", addressRecord("api", "10.40.2.22/24", "a2")),
		on("narrow", addressRecord("api", "10.40.2.23/24", "a3")),
		down,
		on("old", addressRecord("sick", "10.40.2.32/24", "s2")),
		addressRecord("laptop", "10.40.2.200/24", "client:laptop"),
		addressRecord("static", "10.40.2.40/24", ""),
		markRecord("web", webID, "h1"),
		Record{Name: "api.weft.local.", Port: 80, Target: "api.weft.local.", ContainerID: "a1", Host: "h2"},
		Record{Name: "sql.weft.local.", Target: "db.weft.local.", Host: "h1"},
		Record{Name: "nas.weft.local.", Addr: netip.MustParseAddr("2001:db8::1"), Host: "h1"},
	)).Edit()
	e.SetSubnet(netip.MustParsePrefix("10.32.0.0/16"))

	var vs VirtualIPs
	vs.Add("web.weft.local.", front.Addr.Masked(), netip.MustParseAddr("250.40.1.9"))
	return e.Done().WithVirtualIPs(vs).WithIPv6(prefix, dualStackHosts{})
}

func queryFrom(name string, qtype uint16, on ...Network) *query {
	q := new(query)
	c := clientOn(on...)
	q.fromMsg(new(miekg.Msg).SetQuestion(miekg.Fqdn(name), qtype), true)
	q.subnets, q.project, q.orderedAddrs = c.Addrs, c.Project, c.meshOrder()
	q.networks, q.hasLinks = c.compileNetworks()
	return q
}

func replyFrom(t *testing.T, table *Table, q *query) *miekg.Msg {
	t.Helper()
	reply, _, ok := table.answer(nil, q, 1)
	m := new(miekg.Msg)
	if err := m.Unpack(reply); !ok || err != nil {
		t.Fatalf("%s has no answer: %v", fromWire(string(q.name)), err)
	}
	return m
}

func TestDerivedAAAA(t *testing.T) {
	table := dualStackTable()
	const none = "NOERROR"
	for _, test := range []struct {
		name string
		on   []Network
		want string
	}{
		{"db", []Network{back}, "fd00:1::a28:202"},
		{"db.weft.local", []Network{back, other}, "fd00:1::a28:202"},
		{"db.back.net", []Network{back}, "fd00:1::a28:202"},
		{shopDBID, []Network{back}, "fd00:1::a28:202"},
		{"sql.weft.local", []Network{back}, "db.weft.local. fd00:1::a28:202"},
		{"plain", []Network{plain}, "fd00:1::a20:1"},
		{"x.apps.weft.local", []Network{front}, "fd00:1::a28:101"},
		{"api", []Network{back}, "fd00:1::a28:215"},
		{"nas.weft.local", []Network{other}, "2001:db8::1"},

		{"db", []Network{other}, none},
		{"db", []Network{ipv4OnlyClient}, none},
		{"db.weft.local", []Network{front}, none},
		{"db.weft.local", nil, none},
		{"laptop", []Network{back}, none},
		{"static", []Network{back}, none},
		{"sick", []Network{back}, none},

		{"web", []Network{front}, none},
		{"tasks.web", []Network{front}, "fd00:1::a28:101"},
		{"web", []Network{front, back}, "fd00:1::a28:201"},
	} {
		m := replyFrom(t, table, queryFrom(test.name, miekg.TypeAAAA, test.on...))
		if got := answerOf(m); got != test.want || (got == none) != (len(m.Ns) == 1) {
			t.Errorf("%s from %v: got %s with %v, want %s", test.name, test.on, got, m.Ns, test.want)
		}
	}

	m := replyFrom(t, table, queryFrom("api.weft.local", miekg.TypeSRV, back))
	m.Answer = slices.DeleteFunc(m.Extra, func(rr miekg.RR) bool { return rr.Header().Rrtype != miekg.TypeAAAA })
	if got := answerOf(m); got != "fd00:1::a28:215" {
		t.Errorf("the SRV target has the IPv6 addresses %s, want fd00:1::a28:215", got)
	}

	q := queryFrom("api", miekg.TypeAAAA, back)
	b := make([]byte, 0, maxUDP)
	if n := testing.AllocsPerRun(10, func() { table.answer(b, q, 1) }); n > 0 {
		t.Errorf("an AAAA answer takes %v allocations, want 0", n)
	}
}

func TestDerivedPTR(t *testing.T) {
	table := dualStackTable()
	reverse := func(addr string) string { return reverseOf(netip.MustParseAddr(addr)) }
	for name, want := range map[string]string{
		reverse("fd00:1::a28:202"):              "db.weft.local. shop-db.weft.local.",
		reverse("fd00:1::a28:217"):              "api.weft.local.",
		reverse("fd00:1::a28:216"):              "NXDOMAIN", // on an older host
		reverse("fd00:1::a28:302"):              "NXDOMAIN", // on an IPv4-only network
		reverse("fd00:1::a28:2ff"):              "NXDOMAIN",
		reverse("fd00:1::a28:202")[4:]:          "NOERROR",
		"0." + reverse("fd00:1::a28:202"):       "NXDOMAIN",
		"2a0." + reverse("fd00:1::a28:202")[4:]: "NXDOMAIN",
		"x." + reverse("fd00:1::a28:202")[2:]:   "NXDOMAIN",
	} {
		if got := answerOf(replyFrom(t, table, queryFrom(name, miekg.TypePTR))); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
}
