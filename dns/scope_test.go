package dns

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	miekg "github.com/miekg/dns"
)

const (
	webID     = "aaaaaaaaaaaa"
	shopDBID  = "bbbbbbbbbbbb"
	otherDBID = "cccccccccccc"
)

func addressRecord(name, prefix, owner string) Record {
	p := netip.MustParsePrefix(prefix)
	r := Record{Name: name + ".weft.local.", Addr: p.Addr(), ContainerID: owner, Host: "h1"}
	if p.Bits() != 16 {
		r.PrefixLen = uint8(p.Bits())
	}
	return r
}

// projects has the networks front (10.40.1.0/24), back (10.40.2.0/24) and other (10.40.3.0/24) beside
// the default one (10.32.0.0/16).
func projects() *Table {
	e := NewTable("weft.local", mustPrefixes("10.32.0.0/12"), []Record{
		addressRecord("web", "10.40.1.1/24", webID),
		addressRecord("web", "10.40.2.1/24", webID),
		addressRecord("auth.api", "10.40.1.1/24", webID),
		addressRecord("shop-db", "10.40.2.2/24", shopDBID),
		addressRecord("db", "10.40.2.2/24", shopDBID),
		addressRecord("db", "10.40.3.2/24", otherDBID),
		addressRecord("secret", "10.40.3.2/24", otherDBID),
		addressRecord("plain", "10.32.0.1/16", "dddddddddddd"),
		addressRecord("old", "10.40.2.9/16", "eeeeeeeeeeee"), // its host announces no subnets
		addressRecord("nat", "192.0.2.8/16", otherDBID),      // not a mesh address
		addressRecord("printer", "192.0.2.7/16", ""),
		addressRecord("example.com", "192.0.2.7/16", ""),
		addressRecord("*.apps", "10.40.1.1/24", webID),
		{Name: "db.weft.local.", Port: 1, Target: "shop-db.weft.local.", ContainerID: shopDBID, Host: "h1"},
		{Name: "db.weft.local.", Port: 2, Target: "secret.weft.local.", ContainerID: otherDBID, Host: "h1"},
		{Name: "vault.weft.local.", Target: "secret.weft.local.", Host: "h1"},
		{Name: "out.weft.local.", Target: "example.com.", Host: "h1"},
	}).Edit()
	e.SetSubnet(netip.MustParsePrefix("10.32.0.0/16"))
	return e.Done()
}

var (
	front  = Network{Name: "Shop_front", Addr: netip.MustParsePrefix("10.40.1.7/24"), Mesh: true}
	back   = Network{Name: "back.net", Addr: netip.MustParsePrefix("10.40.2.7/24"), Mesh: true}
	other  = Network{Name: "other", Addr: netip.MustParsePrefix("10.40.3.7/24"), Mesh: true}
	plain  = Network{Name: "weft", Addr: netip.MustParsePrefix("10.32.0.7/16"), Mesh: true}
	bridge = Network{Name: "bridged", Addr: netip.MustParsePrefix("172.20.0.7/16")}
)

func linked(n Network, alias, target string) Network {
	n.Links = map[string]string{alias: target}
	return n
}

func clientOn(networks ...Network) *Client {
	c := &Client{Networks: networks}
	for _, n := range networks {
		if n.Mesh {
			c.Addrs = append(c.Addrs, n.Addr)
		}
	}
	return c
}

// described is a ClientSource.
type described struct {
	client  atomic.Pointer[Client]
	changed chan struct{} // capacity 1: these tests have one waiter
}

func describedAs(c *Client) *described {
	d := &described{changed: make(chan struct{}, 1)}
	d.client.Store(c)
	return d
}

func (d *described) set(c *Client)            { d.client.Store(c); d.changed <- struct{}{} }
func (d *described) Client() *Client          { return d.client.Load() }
func (d *described) Changed() <-chan struct{} { return d.changed }

// serveClient intercepts a container in which no interface is recognized as weft's.
func serveClient(t *testing.T, s *Server, engine netip.AddrPort, c *Client) (*inside, func()) {
	t.Helper()
	var networks []string
	for _, n := range c.Networks {
		networks = append(networks, n.Addr.Masked().String())
	}
	return interceptClient(t, s, engine, describedAs(c), networks...)
}

// answerOf is the sorted data of a reply's answers, or else its code.
func answerOf(m *miekg.Msg) string {
	var data []string
	for _, rr := range m.Answer {
		f := strings.Fields(rr.String())
		data = append(data, f[len(f)-1])
	}
	if len(data) == 0 {
		return miekg.RcodeToString[m.Rcode]
	}
	slices.Sort(data)
	return strings.Join(data, " ")
}

const fromUpstream = "203.0.113.9" // see engine

func TestShortNames(t *testing.T) {
	s := newServer(t, Options{TTL: 1})
	s.SetTable(projects())
	at := engine(t)

	for _, c := range []struct {
		client  *Client
		answers map[string]string // by name and type
	}{
		{clientOn(front), map[string]string{
			"web A":                   "10.40.1.1",
			"Auth.API A":              "10.40.1.1",
			"auth.api AAAA":           "NOERROR",
			webID + " A":              "10.40.1.1",
			shopDBID + " A":           fromUpstream,
			webID + ".weft.local A":   "NXDOMAIN",
			"web.shop_front A":        "10.40.1.1",
			"auth.api.shop_front A":   "10.40.1.1",
			webID + ".shop_front A":   "10.40.1.1",
			"web.back.net A":          fromUpstream,
			"shop_front A":            fromUpstream,
			"api A":                   fromUpstream,
			"shop-db A":               fromUpstream,
			"shop-db.weft.local A":    "NXDOMAIN",
			"shop-db.weft.internal A": "NXDOMAIN",
			"plain A":                 fromUpstream,
			"old A":                   fromUpstream,
			"vault A":                 fromUpstream,
			"printer A":               "192.0.2.7",
			"nat A":                   "192.0.2.8",
			"out A":                   fromUpstream + " example.com.",
			"example.com A":           fromUpstream,
			"x.apps A":                fromUpstream,
			"printer.shop_front A":    fromUpstream,
		}},
		{clientOn(back), map[string]string{
			"db A":          "10.40.2.2",
			"db SRV":        "shop-db.weft.local.",
			"db.back.net A": "10.40.2.2",
			"old A":         "10.40.2.9",
			"auth.api A":    fromUpstream,
			"web.net A":     fromUpstream,
		}},
		{clientOn(front, back), map[string]string{
			"web A":               "10.40.1.1",
			"web.back.net A":      "10.40.2.1",
			"auth.api.back.net A": fromUpstream,
		}},
		{clientOn(other), map[string]string{"vault A": "10.40.3.2 secret.weft.local."}},
		{clientOn(plain), map[string]string{"plain.weft A": "10.32.0.1", "web A": fromUpstream, "web.weft A": fromUpstream}},
		{clientOn(front, plain), map[string]string{"shop-db.weft.local A": "10.40.2.2", "shop-db.weft.internal A": "10.40.2.2"}},
		{clientOn(linked(back, "DB", "web")), map[string]string{"db A": "10.40.2.1", "db.back.net A": "10.40.2.1", "db.weft.local A": "10.40.2.2"}},
		{clientOn(linked(back, "my.db", shopDBID)), map[string]string{"my.db A": "10.40.2.2"}},
		{clientOn(linked(back, "web", "stopped")), map[string]string{"web A": fromUpstream}},
		{clientOn(linked(back, "web", "secret")), map[string]string{"web A": fromUpstream}},
		{clientOn(back, bridge), map[string]string{"db A": "172.20.0.3", "db AAAA": "NOERROR", "web A": "10.40.2.1"}},
		{clientOn(linked(back, "db", "web"), bridge), map[string]string{"db A": "10.40.2.1"}},
		{clientOn(back, linked(bridge, "web", "stopped")), map[string]string{"web A": fromUpstream}},
	} {
		in, stop := serveClient(t, s, at, c.client)
		for asked, want := range c.answers {
			name, qtype, _ := strings.Cut(asked, " ")
			for _, how := range []string{"udp", "tcp", "odd"} {
				q := question(name+".", miekg.StringToType[qtype])
				network := how
				// Only miekg/dns can parse this query.
				if how == "odd" {
					q.Zero, network = true, "udp"
				}
				if got := answerOf(ask(t, network, in.addr(network), q)); got != want {
					t.Errorf("%s (%s) for a client on %v: %s, want %s", asked, how, c.client.Networks, got, want)
				}
			}
		}
		stop()
	}
}

// Clients that query the server itself are known by their address. Without a mesh address they see
// everything, and so does Docker's resolver if the host uses weft.
func TestShortNamesAtServer(t *testing.T) {
	var subnets atomic.Pointer[[]netip.Prefix]
	s, server := start(t, Options{Subnets: func(netip.Addr) []netip.Prefix { return *subnets.Load() }})
	onlyDefault := NewTable("weft.local", mustPrefixes("10.32.0.0/12"), []Record{addressRecord("secret", "10.32.0.1/16", webID)}).Edit()
	onlyDefault.SetSubnet(netip.MustParsePrefix("10.32.0.0/16"))

	for want, table := range map[string]*Table{"10.40.3.2": projects(), "10.32.0.1": onlyDefault.Done()} {
		s.SetTable(table)
		for _, network := range []string{"udp", "tcp"} {
			q := question("secret.", miekg.TypeA)
			subnets.Store(&[]netip.Prefix{front.Addr})
			if got := answerOf(ask(t, network, server, q)); got != "NXDOMAIN" {
				t.Errorf("from another subnet over %s: got %s, want NXDOMAIN", network, got)
			}
			subnets.Store(new([]netip.Prefix))
			if got := answerOf(ask(t, network, server, q)); got != want {
				t.Errorf("without a subnet over %s: %s, want %s", network, got, want)
			}
		}

		in, stop := serveClient(t, s, netip.MustParseAddrPort(server), clientOn(front))
		if got := answerOf(ask(t, "udp", in.addr("udp"), question("secret.", miekg.TypeA))); got != "NXDOMAIN" {
			t.Errorf("via Docker's resolver: got %s, want NXDOMAIN", got)
		}
		stop()
	}
}

// A container's ID resolves until its last name is removed, and is not a record of its own.
func TestShortIDFollowsNames(t *testing.T) {
	names := []Record{addressRecord("a", "10.40.1.1/24", webID), addressRecord("b", "10.40.1.1/24", webID)}
	table := NewTable("weft.local", nil, names)

	for _, r := range names {
		if table.findByID([]byte(wireLabels(webID))) == nil {
			t.Errorf("the ID was removed before its name %s", r.Name)
		}
		e := table.Edit()
		e.Remove(r)
		next := e.Done()
		if came, went := next.Diff(table); len(came) != 0 || !slices.Equal(went, []Record{r}) {
			t.Errorf("removing %s added %v and removed %v", r.Name, came, went)
		}
		table = next
	}

	if table.findByID([]byte(wireLabels(webID))) != nil || table.nonDefaultEntries != 0 {
		t.Error("the ID remains after all its names were removed")
	}
}

func TestCanonicalNameFirst(t *testing.T) {
	s, server := start(t, Options{})
	s.SetTable(NewTable("weft.local", mustPrefixes("10.32.0.0/12"), []Record{
		addressRecord("0", "10.32.0.1/16", ""),
		addressRecord("a", "10.32.0.1/16", webID),
		addressRecord("web", "10.32.0.1/16", webID),
		addressRecord("zzzz", "10.32.0.1/16", webID),
		addressRecord(webID+".web", "10.32.0.1/16", webID),
	}))

	for range 20 {
		var got []string
		for _, rr := range ask(t, "udp", server, question("1.0.32.10.in-addr.arpa.", miekg.TypePTR)).Answer {
			got = append(got, strings.TrimSuffix(rr.(*miekg.PTR).Ptr, ".weft.local."))
		}
		if want := []string{"web", "a", "zzzz", "0"}; !slices.Equal(got, want) {
			t.Fatalf("got %v, want %v", got, want)
		}
	}
}

// countingEngine answers every query with the address in to, and counts them.
func countingEngine(t *testing.T, first string) (at netip.AddrPort, to *atomic.Value, asked *atomic.Int64) {
	to, asked = new(atomic.Value), new(atomic.Int64)
	to.Store(first)
	return servingBoth(t, func(q *miekg.Msg) *miekg.Msg {
		asked.Add(1)
		return answering(to.Load().(string), 600)(q)
	}), to, asked
}

func TestInternalClients(t *testing.T) {
	up, to, asked := countingEngine(t, fromUpstream)
	s, server := start(t, Options{
		Upstream: []netip.AddrPort{up},
		Forward:  map[string][]netip.AddrPort{"corp.example": {up}},
		Sender:   func(netip.Addr) *Client { return &Client{Internal: true} },
	})
	s.SetTable(projects())
	c := clientOn(back)
	c.Internal = true
	in, _ := serveClient(t, s, up, c)

	for _, network := range []string{"udp", "tcp"} {
		for addr, refusal := range map[string]string{server: "REFUSED", in.addr(network): "SERVFAIL"} {
			for name, want := range map[string]string{
				"example.org.":    refusal,
				"x.corp.example.": refusal,
				"nosuch.":         refusal,
				"out.weft.local.": "example.com.",
				"shop-db.":        "10.40.2.2",
			} {
				if got := answerOf(ask(t, network, addr, question(name, miekg.TypeA))); got != want {
					t.Errorf("%s over %s: %s, want %s", name, network, got, want)
				}
			}
		}
	}
	if n := asked.Load(); n != 0 {
		t.Errorf("sent %d upstream queries, want 0", n)
	}

	expect := func(c *Client, want string) {
		t.Helper()
		c.Internal = true
		in, _ := serveClient(t, s, up, c)
		if got := answerOf(ask(t, "udp", in.addr("udp"), question("example.org.", miekg.TypeA))); got != want {
			t.Errorf("for %+v: %s, want %s", c, got, want)
		}
	}

	expect(&Client{Addrs: c.Addrs, OwnServers: true}, fromUpstream)
	expect(clientOn(back, bridge), "SERVFAIL")
	to.Store("172.20.0.3")
	expect(clientOn(back, bridge), "172.20.0.3")
}

// Docker's resolver is not queried for every repetition of a name, but again when containers change.
func TestNeighboursAreCached(t *testing.T) {
	at, to, asked := countingEngine(t, fromUpstream)
	s := newServer(t, Options{TTL: 1})
	s.SetTable(projects())
	in, _ := serveClient(t, s, at, clientOn(back, bridge))

	for _, c := range []struct{ docker, name, want string }{
		{fromUpstream, "db.", "10.40.2.2"},
		{"172.20.0.3", "db.", "172.20.0.3"},
		{"172.20.0.4", "cache.", "172.20.0.4"},
		{"172.20.0.5", "cache.", "172.20.0.5"},
		{fromUpstream, "db.", "10.40.2.2"},
	} {
		to.Store(c.docker)
		s.ContainersChanged()
		asked.Store(0)
		began := time.Now()
		for range 100 {
			if got := answerOf(ask(t, "udp", in.addr("udp"), question(c.name, miekg.TypeA))); got != c.want {
				t.Fatalf("%s while Docker answers %s: %s, want %s", c.name, c.docker, got, c.want)
			}
		}
		if most := 1 + int64(time.Since(began)/(findingTTL/2)); asked.Load() > most {
			t.Errorf("%s: Docker was queried %d times, want at most %d", c.name, asked.Load(), most)
		}
	}
}

func TestFindingsExpire(t *testing.T) {
	var vs findingCache
	name, began := []byte("db"), time.Now()
	vs.put(name, miekg.TypeA, finding{queried: queryStamp{at: began}})
	for _, c := range []struct {
		age  time.Duration
		want bool
	}{{0, true}, {findingTTL / 2, false}, {findingTTL / 2, true}, {findingTTL, false}} { // one caller refreshes it
		if _, ok := vs.get(name, miekg.TypeA, queryStamp{at: began.Add(c.age)}); ok != c.want {
			t.Errorf("finding cached after %v = %v, want %v", c.age, ok, c.want)
		}
	}

	for n := range 2 * maxFindings {
		vs.put(fmt.Append(nil, n), miekg.TypeA, finding{})
	}
	if len(vs.byKey) > maxFindings {
		t.Errorf("%d findings are cached, want at most %d", len(vs.byKey), maxFindings)
	}
}

// A starting container's queries wait for its names, but not for ever.
func TestFirstLookupWaits(t *testing.T) {
	s := newServer(t, Options{})
	packet, _ := question("web.weft.local.", miekg.TypeA).Pack()
	lookUp := func(i *interceptor) <-chan string {
		got := make(chan string, 1)
		go func() {
			reply, ok := i.answerInline(nil, new(query), packet, netip.Addr{})
			if !ok {
				reply = i.answerSlow(context.Background(), packet, true)
			}
			m := new(miekg.Msg)
			m.Unpack(reply)
			got <- answerOf(m)
		}()
		synctest.Wait()
		return got
	}

	synctest.Test(t, func(t *testing.T) {
		s.SetTable(NewTable("weft.local", nil, nil))
		stuck := &interceptor{server: s, interception: new(inside), source: describedAs(&Client{Starting: true})}
		began := time.Now()
		for range 2 {
			if got := <-lookUp(stuck); got != "NXDOMAIN" || time.Since(began) != startTimeout {
				t.Errorf("lookup by a client that never gets names = %s after %v, want NXDOMAIN after %v",
					got, time.Since(began), startTimeout)
			}
		}

		d := describedAs(nil)
		got := lookUp(&interceptor{server: s, interception: new(inside), source: d})
		d.set(&Client{Starting: true})
		synctest.Wait()
		s.SetTable(projects())
		began = time.Now()
		d.set(clientOn(front))
		if got := <-got; got != "10.40.1.1" || time.Since(began) != 0 {
			t.Errorf("lookup = %s after %v, want 10.40.1.1 as soon as the client is known", got, time.Since(began))
		}
	})
}
