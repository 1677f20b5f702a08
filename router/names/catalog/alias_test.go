package catalog

import (
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"weft/api/report"
	"weft/dns"
	"weft/dns/directory"
)

// serveRecords makes the fixture serve the records of one host instead of its own state.
func (f *fixture) serveRecords(records []dns.Record) {
	names := directory.Directory{
		Table:    dns.NewTable("weft.local.", nil, records),
		Networks: directory.NewNetworks(netip.Prefix{}, []directory.Network{{Name: "shop", Subnet: shop}}),
	}

	rep := report.Report{DNS: &report.DNS{}}
	rep.Router.Peers = []report.Peer{{ID: "2"}}
	for _, r := range records {
		entry := report.DNSEntry{Name: strings.TrimSuffix(r.Name, ".weft.local."), Address: r.Addr, Container: r.ContainerID, Peer: r.Host}
		if r.PrefixLen != 0 {
			entry.Subnet = netip.PrefixFrom(r.Addr, int(r.PrefixLen)).Masked()
		}
		rep.DNS.Entries = append(rep.DNS.Entries, entry)
	}
	state := State{Services: servicesOf(rep), Range: netip.MustParsePrefix("10.32.0.0/12")}

	f.Catalog.mu.Lock()
	f.opts.State = func() State { return state }
	f.opts.Directory = func() directory.Directory { return names }
	f.Catalog.mu.Unlock()
	f.Invalidate()
}

// aliasRecords returns two containers on the network shop, some aliases, and a CNAME record from www to a target.
func aliasRecords(target string) []dns.Record {
	container := func(name, owner, addr string) dns.Record {
		return dns.Record{Name: name + ".weft.local.", Addr: netip.MustParseAddr(addr), PrefixLen: 24, ContainerID: owner, Host: "2"}
	}
	return []dns.Record{
		container("blue", "c1", "10.33.1.1"),
		container("green", "c2", "10.33.1.2"),
		container("*.a", "c2", "10.33.1.2"),
		container("*.only", "c3", "10.33.1.3"),
		{Name: "blue.weft.local.", Text: dns.BalanceMark, ContainerID: "c1", Host: "2"},
		{Name: "*.lan.weft.local.", Addr: netip.MustParseAddr("192.0.2.1"), Host: "2"},
		{Name: "www.weft.local.", Target: target, Host: "2"},
		{Name: "old.weft.local.", Target: "green.weft.internal.", Host: "2"},
	}
}

func TestAliasesHaveReplicas(t *testing.T) {
	f := newFixture()
	f.serveRecords(aliasRecords("blue.weft.local."))

	for _, tt := range []struct {
		name, client, query string
		want                []string
	}{
		{"CNAME", inShop, "www", []string{"www 10.33.1.1"}},
		{"CNAME on a network", inShop, "www.shop", []string{"www 10.33.1.1"}},
		{"CNAME into weft.internal", inShop, "old", []string{"old 10.33.1.2"}},
		{"tasks", inShop, "tasks.blue", []string{"tasks.blue 10.33.1.1"}},
		{"wildcard", inShop, "x.a", []string{"x.a 10.33.1.2"}},
		{"wildcard of a container without another name", inShop, "x.only", []string{"x.only 10.33.1.3"}},
		{"static wildcard", inBlog, "x.lan", []string{"x.lan 192.0.2.1"}},
		{"CNAME from another network", inBlog, "www", nil},
		{"wildcard from another network", inBlog, "x.a", nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var entries []healthEntry
			if err := json.Unmarshal(f.request(t.Context(), tt.client, "GET", "health/service/"+tt.query).Body.Bytes(), &entries); err != nil {
				t.Fatal(err)
			}

			var got []string
			for _, e := range entries {
				got = append(got, e.Service.Service+" "+e.Service.Address.String())
			}
			if !slices.Equal(got, tt.want) {
				t.Errorf("%s has the replicas %q, want %q", tt.query, got, tt.want)
			}
		})
	}

	t.Run("aliases are not listed", func(t *testing.T) {
		const want = `{"blue":["traefik.enable=false"],"green":["traefik.enable=false"]}` + "\n"
		if got := f.request(t.Context(), inShop, "GET", "catalog/services").Body.String(); got != want {
			t.Errorf("the services are %s, want %s", got, want)
		}
	})
}

func TestMovedAliasEndsBlockingQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture()
		f.serveRecords(aliasRecords("blue.weft.local."))
		done := f.watch(t, inShop, "health/service/www?wait=1h")

		f.serveRecords(aliasRecords("green.weft.local."))
		synctest.Wait()
		if len(done) == 0 {
			t.Fatal("the query still blocks after the CNAME record has moved")
		}
		if got := (<-done).Body.String(); !strings.Contains(got, "10.33.1.2") {
			t.Errorf("the response lacks the new target 10.33.1.2: %s", got)
		}
	})
}
