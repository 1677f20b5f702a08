package directory

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/dns"
)

const domain = "weft.local."

var (
	usual = netip.MustParsePrefix("10.32.0.0/12")
	shop  = netip.MustParsePrefix("10.33.0.0/24")
	blog  = netip.MustParsePrefix("10.34.0.0/24")

	networks = NewNetworks(usual, []Network{{"Shop_default", shop}, {"blog.example", blog}, {"legacy", usual}})
)

// container returns the record of a container on host1.
func container(name, addr string) dns.Record {
	r := dns.Record{Name: name + "." + domain, Addr: netip.MustParseAddr(addr), ContainerID: "c" + addr, Host: "host1"}
	if shop.Contains(r.Addr) || blog.Contains(r.Addr) {
		r.PrefixLen = 24
	}
	return r
}

func newDirectory(records []dns.Record, hosts map[string]dns.HostState) Directory {
	e := dns.NewTable(domain, nil, records).Edit()
	e.SetSubnet(usual)
	for name, state := range hosts {
		e.SetHost(name, state)
	}
	return Directory{Table: e.Done(), Networks: networks}
}

func describe(services []Service) string {
	var out []string
	for _, s := range services {
		text := s.String()
		for _, w := range s.Workloads {
			text += " " + w.Addr.String()
		}
		out = append(out, text)
	}
	return strings.Join(out, "; ")
}

func TestFindAndSources(t *testing.T) {
	dir := newDirectory([]dns.Record{
		container("web", "10.33.0.1"), container("web", "10.34.0.1"), container("web", "10.32.0.1"),
		container("web._oneoff", "10.33.0.9"),
		container("db", "10.33.0.2"), container("db.shop_default", "10.34.0.2"),
		container("*.apps", "10.33.0.3"),
		{Name: "web." + domain, Text: dns.BalanceMark, ContainerID: "c10.33.0.1", Host: "host1"},
		{Name: "www." + domain, Target: "web." + domain, Host: "host1"},
		{Name: "mirrored." + domain, Target: "db.weft.internal.", Host: "host1"},
		{Name: "chained." + domain, Target: "mirrored." + domain, Host: "host1"},
		{Name: "public." + domain, Target: "db.example.com.", Host: "host1"},
		{Name: "loop." + domain, Target: "loop." + domain, Host: "host1"},
		{Name: "printer." + domain, Addr: netip.MustParseAddr("192.0.2.1"), Host: "host1"},
	}, nil)
	const everyWeb = "web.weft 10.32.0.1; web.Shop_default 10.33.0.1; web.blog.example 10.34.0.1"

	for _, tt := range []struct {
		name          string
		from          []netip.Prefix
		find, sources string // sources is "=" if it equals find
	}{
		{"WEB", nil, everyWeb, strings.Replace(everyWeb, "10.33.0.1", "10.33.0.1 10.33.0.9", 1)},
		{"web.shop_default", nil, "web.Shop_default 10.33.0.1", "web.Shop_default 10.33.0.1 10.33.0.9"},
		{"web.blog.example", nil, "web.blog.example 10.34.0.1", "="},
		{"web.weft", nil, "web.weft 10.32.0.1", "="},
		{"web.legacy", nil, "web.weft 10.32.0.1", "="},
		{"www.blog.example", nil, "www.blog.example 10.34.0.1", "="},
		{"tasks.web.blog.example", nil, "tasks.web.blog.example 10.34.0.1", "="},
		{"web.shop_default.weft.local", nil, "", "="},
		{"web.other", nil, "", "="},
		{"db.blog.example", nil, "", "="},
		{"db.weft.internal", nil, "db.Shop_default 10.33.0.2", "="},
		{"db.shop_default", nil, "db.shop_default.blog.example 10.34.0.2", "="},
		{"db.shop_default", []netip.Prefix{shop, blog}, "db.shop_default.blog.example 10.34.0.2", "="},
		{"db.shop_default", []netip.Prefix{shop}, "db.Shop_default 10.33.0.2", "="},
		{"x.apps", nil, "x.apps.Shop_default 10.33.0.3", ""},
		{"mirrored", nil, "mirrored.Shop_default 10.33.0.2", ""},
		{"chained.shop_default", nil, "chained.Shop_default 10.33.0.2", ""},
		{"public", nil, "", "="},
		{"printer", nil, "printer 192.0.2.1", "="},
		{"printer.weft", nil, "", "="},
		{"loop", nil, "", "="},
		{"", nil, "", "="},
		{"a..b", nil, "", "="},
		{strings.Repeat("a.", 200) + "weft", nil, "", "="},
	} {
		if got := describe(dir.Find(tt.name, tt.from...).Services); got != tt.find {
			t.Errorf("Find(%q, %v) = %q, want %q", tt.name, tt.from, got, tt.find)
		}
		if tt.sources == "=" {
			tt.sources = tt.find
		}
		if got := describe(dir.Sources(tt.name, tt.from...).Services); got != tt.sources {
			t.Errorf("Sources(%q, %v) = %q, want %q", tt.name, tt.from, got, tt.sources)
		}
	}

	if got := describe(dir.Balanced("web." + domain)); got != "web.Shop_default 10.33.0.1" {
		t.Errorf("balanced: %s", got)
	}

	dir.Counts = func(w Workload) bool { return w.Subnet != blog }
	if got := describe(dir.Find("db.shop_default").Services); got != "db.Shop_default 10.33.0.2" {
		t.Errorf("a workload that does not count hides NAME.NETWORK: %q", got)
	}
}

// Connections follow DNS to another host's alias during an outage, but access rules admit no new source.
func TestAliasOfUnreachableHost(t *testing.T) {
	alias := func(target, host string) dns.Record {
		return dns.Record{Name: "db." + domain, Target: target + "." + domain, Host: host}
	}
	address := container("db", "10.33.0.1")
	address.Host = "stopped"

	for name, old := range map[string]dns.Record{"alias": alias("pg1", "stopped"), "address": address} {
		t.Run(name, func(t *testing.T) {
			records := []dns.Record{container("pg1", "10.33.0.1"), container("pg2", "10.33.0.2"), old, alias("pg2", "host1")}
			dir := newDirectory(records, map[string]dns.HostState{"stopped": {Hidden: true}})

			if got, want := describe(dir.Find("db").Services), "db.Shop_default 10.33.0.2"; got != want {
				t.Errorf("Find = %q, want %q", got, want)
			}
			if got, want := describe(dir.Sources("db").Services), "db.Shop_default 10.33.0.1"; got != want {
				t.Errorf("Sources = %q, want %q", got, want)
			}
		})
	}
}

func TestOneOffContainersAreNoServices(t *testing.T) {
	entry := func(name, id, addr string) Entry {
		return Entry{name, Workload{Host: "host1", ID: id, Addr: netip.MustParseAddr(addr), Subnet: shop}}
	}
	got := describe(networks.Services([]Entry{
		entry("web", "a", "10.33.0.1"), entry("a.web", "a", "10.33.0.1"), entry("*.web", "a", "10.33.0.1"),
		entry("shop-web-run-1", "b", "10.33.0.2"), entry("web._oneoff", "b", "10.33.0.2"),
	}))
	if got != "web.Shop_default 10.33.0.1" {
		t.Errorf("services: %s", got)
	}
}

// For random replicas and host states, DNS gives a client on a network exactly the ready workloads of that network.
func TestAgreesWithDNS(t *testing.T) {
	for seed := range uint64(500) {
		random := rand.New(rand.NewPCG(seed, 0))
		hosts := map[string]dns.HostState{}
		for i := range 3 {
			hosts[fmt.Sprint("host", i)] = dns.HostState{Hidden: random.IntN(4) == 0, RouterDown: random.IntN(4) == 0}
		}
		records := []dns.Record{
			{Name: "www." + domain, Target: "web." + domain, Host: "host9"},
			{Name: "mirrored." + domain, Target: "www.weft.internal.", Host: "host9"},
		}
		for i := range random.IntN(9) {
			r := container("web", fmt.Sprintf("10.%d.0.%d", 32+random.IntN(3), i+1))
			r.Host, r.Down = fmt.Sprint("host", random.IntN(3)), random.IntN(3) == 0
			records = append(records, r)
		}

		// Each host may give the name db a target of its own, or an address.
		for i := range 3 {
			host, target := fmt.Sprint("host", i), fmt.Sprint("pg", i)
			server := container(target, fmt.Sprint("10.33.0.10", i))
			server.Host = "host9"
			own := container("db", fmt.Sprint("10.33.0.20", i))
			own.Host = host
			alias := dns.Record{Name: "db." + domain, Target: target + "." + domain, Host: host}
			records = append(records, server, []dns.Record{own, alias, alias, alias}[random.IntN(4)])
		}
		d := newDirectory(records, hosts)

		// An alias that only unreachable hosts have is still followed, although DNS omits it.
		names := []string{"web", "www", "mirrored"}
		if !hosts["host0"].Hidden || !hosts["host1"].Hidden || !hosts["host2"].Hidden {
			names = append(names, "db")
		}

		for _, n := range networks.All() {
			for _, name := range names {
				var want, got []netip.Addr
				for _, p := range d.Table.Lookup([]netip.Prefix{n.Subnet}, name) {
					if p.Masked() == n.Subnet {
						want = append(want, p.Addr())
					}
				}
				slices.SortFunc(want, netip.Addr.Compare)
				for _, s := range d.Find(name + "." + n.Name).Services {
					for _, w := range s.Ready() {
						got = append(got, w.Addr)
					}
				}
				if !slices.Equal(got, want) {
					t.Fatalf("seed %d: %s.%s has the ready workloads %v, but DNS answers %v", seed, name, n.Name, got, want)
				}
			}
		}
	}
}
