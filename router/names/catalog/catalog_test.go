package catalog

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"weft/api/report"
	"weft/dns"
	"weft/dns/directory"
	"weft/router/payload"
)

// Clients, by their networks.
const (
	inShop  = "10.33.1.9"
	inBlog  = "10.33.2.9"
	inBoth  = "10.33.1.10"
	unknown = "192.0.2.9"
)

var shop, blog = netip.MustParsePrefix("10.33.1.0/24"), netip.MustParsePrefix("10.33.2.0/24")

// fixture is a catalog whose state a test can change.
type fixture struct {
	*Catalog
	mu            sync.Mutex // guards the fields below
	apiState      string
	subnets       map[string][]netip.Prefix
	withoutLabels string // the one client that may not read labels
}

func newFixture() *fixture {
	f := &fixture{
		apiState: report.ReplicaHealthy,
		subnets:  map[string][]netip.Prefix{inShop: {shop}, inBlog: {blog}, inBoth: {shop, blog}},
	}
	f.Catalog = New(Options{
		Node:      "host1",
		State:     f.state,
		Directory: testDirectory,
		Client:    f.clientAt,
		Log:       slog.New(slog.DiscardHandler),
	})
	return f
}

// testDirectory has the records of db, which is on both networks.
func testDirectory() directory.Directory {
	var records []dns.Record
	for _, a := range []string{"10.33.1.2", "10.33.2.2"} {
		records = append(records,
			dns.Record{Name: "db.weft.local.", Addr: netip.MustParseAddr(a), PrefixLen: 24, ContainerID: "c2", Host: "2"})
	}
	networks := []directory.Network{{Name: "shop", Subnet: shop}, {Name: "blog", Subnet: blog}}
	return directory.Directory{
		Table:    dns.NewTable("weft.local.", nil, records),
		Networks: directory.NewNetworks(netip.Prefix{}, networks),
	}
}

func (f *fixture) change(edit func()) {
	f.mu.Lock()
	edit()
	f.mu.Unlock()
	f.Invalidate()
	synctest.Wait()
}

func (f *fixture) clientAt(a netip.Addr) Client {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.subnets[a.String()] == nil {
		return Client{}
	}
	return Client{Name: "client", Subnets: f.subnets[a.String()], ReadsLabels: a.String() != f.withoutLabels}
}

func (f *fixture) state() State {
	f.mu.Lock()
	defer f.mu.Unlock()

	one := func(name string, subnet netip.Prefix, container, addr, state string) report.Service {
		r := report.Replica{Host: "2", Nickname: "host2", Container: container, State: state}
		r.Address = netip.MustParseAddr(addr)
		if container == "c1" {
			r.Text = []string{"v=1"}
			r.Ports = []report.Port{{Number: 22}, {Number: 53, Name: "dns", Proto: "udp"}, {Number: 80, Name: "http", Proto: "tcp"}}
		}
		return report.Service{Name: name, Subnet: subnet, Replicas: []report.Replica{r}}
	}

	return State{
		Range: netip.MustParsePrefix("10.32.0.0/12"),
		Tags: map[string][]payload.Tags{"2": {
			{Container: "c1", Service: "api", List: []string{"traefik.enable=true"}},
			{Container: "c2"},
		}},
		Services: []report.Service{
			one("api", shop, "c1", "10.33.1.1", f.apiState),
			one("db", shop, "c2", "10.33.1.2", report.ReplicaUnknown),
			one("db", blog, "c2", "10.33.2.2", report.ReplicaUnknown),
			one("old", netip.Prefix{}, "", "10.33.2.3", report.ReplicaUnreachable),
			one("printer", netip.Prefix{}, "", "192.0.2.1", report.ReplicaHealthy),
			one("shop-api-1", shop, "c1", "10.33.1.1", f.apiState),
		},
	}
}

func (f *fixture) request(ctx context.Context, client, method, path string) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(ctx, method, "/v1/"+path, nil)
	w := httptest.NewRecorder()
	r.RemoteAddr = client + ":1234"
	f.ServeHTTP(w, r)
	return w
}

// watch starts a blocking query at the current index, and waits until it blocks or has ended.
func (f *fixture) watch(t *testing.T, client, path string) <-chan *httptest.ResponseRecorder {
	index := f.request(t.Context(), client, "GET", "agent/self").Header().Get("X-Consul-Index")
	done := make(chan *httptest.ResponseRecorder, 1)
	go func() { done <- f.request(t.Context(), client, "GET", path+"&index="+index) }()
	synctest.Wait()
	return done
}

// Views are cached, and one client must not get another's.
func TestClientsShareNoView(t *testing.T) {
	list := func(f *fixture, client string) string {
		return f.request(t.Context(), client, "GET", "catalog/services").Body.String()
	}

	f := newFixture()
	both := list(f, inBoth)
	if got, want := list(f, inBlog), list(newFixture(), inBlog); got != want || got == both {
		t.Errorf("after another client's request, the services are %s, want %s", got, want)
	}
}

func TestResponses(t *testing.T) {
	const (
		node = `"Node":"host2","Address":"10.33.1.1","Datacenter":"weft"`
		tags = `["traefik.enable=true","v=1"]`
		meta = `{"container":"c1","port_dns_udp":"53","port_http":"80"}`
	)

	for _, tt := range []struct {
		client, request string
		code            int
		body            string // a part of it
	}{
		{inShop, "GET catalog/services", 200, `{"api":` + tags + `,"db":[],"printer":[]}`},
		{inBlog, "GET catalog/services?stale&dc=weft", 200, `{"db":[],"old":[],"printer":[]}`},
		{inShop, "GET catalog/service/api", 200, `[{` + node + `,"ServiceID":"api-c1","ServiceName":"api",` +
			`"ServiceAddress":"10.33.1.1","ServicePort":80,"ServiceTags":` + tags + `,"ServiceMeta":` + meta},
		{inShop, "GET health/service/API?passing=1&tag=traefik.enable%3Dtrue&tag=v%3D1", 200, `[{"Node":{` + node +
			`},"Service":{"ID":"api-c1","Service":"api","Address":"10.33.1.1","Port":80,"Tags":` + tags},
		{inShop, "GET health/service/shop-api-1", 200, `"Tags":["traefik.enable=false","v=1"]`},
		{inBoth, "GET health/service/db.blog", 200, `[{"Node":{"Node":"host2","Address":"10.33.2.2"`},
		{inBoth, "GET catalog/service/DB.shop", 200, `[{"Node":"host2","Address":"10.33.1.2"`},
		{inShop, "GET health/service/db.blog", 200, "[]\n"},
		{inShop, "GET health/service/db.weft.local", 200, `"Address":"10.33.1.2"`},
		{inBoth, "GET health/service/blog?tag=db", 200, `[{"Node":{"Node":"host2","Address":"10.33.2.2"`}, // consul-template
		{inBoth, "GET health/service/blog?tag=db&passing", 200, "[]\n"},
		{inShop, "GET kv/fabio/config?recurse", 404, ""},
		{inShop, "GET health/service/api?tag=v%3D1&tag=other", 200, "[]\n"},
		{inBlog, "GET health/service/api", 200, "[]\n"},
		{inBlog, "GET catalog/service/api", 200, "[]\n"},
		{inBlog, "GET health/service/db", 200, `"Status":"warning","Output":"10.33.2.2:0 is unknown"`},
		{inBlog, "GET health/service/db?passing", 200, "[]\n"},
		{inBlog, "GET health/state/critical", 200, `[{"Node":"host2","CheckID":"service:old-10.33.2.3"`},
		{inShop, "GET health/state/critical", 200, "[]\n"},
		{inShop, "GET health/state/any", 200, `"ServiceName":"api","ServiceTags":` + tags},
		{inShop, "GET agent/self", 200, `{"Config":{"Datacenter":"weft","NodeName":"host1"}}`},
		{inShop, "GET catalog/services?index=18446744073709551615", 200, `"api"`}, // from before a restart
		{unknown, "GET catalog/services", 403, "not the mesh address of a container"},
		{inShop, "GET kv/traefik", 501, `does not support GET "/v1/kv/traefik"; try: GET /v1/catalog/services`},
		{inShop, "PUT agent/service/register", 405, "read-only"},
		{inShop, "DELETE catalog/services", 405, "read-only"},
		{inShop, "GET catalog/services?filter=x", 400, "does not support the parameter filter"},
		{inShop, "GET catalog/services?dc=dc1", 400, "use weft"},
		{inShop, "GET catalog/services?index=-1", 400, "invalid index"},
		{inShop, "GET catalog/services?wait=5", 400, "such as 30s"},
	} {
		method, path, _ := strings.Cut(tt.request, " ")
		w := newFixture().request(t.Context(), tt.client, method, path)
		got := w.Body.String()
		if w.Code != tt.code || !strings.Contains(got, tt.body) || (tt.body == "[]\n" && got != tt.body) {
			t.Errorf("%s from %s: %d %s\nwant %d %s", tt.request, tt.client, w.Code, got, tt.code, tt.body)
		}
	}
}

func TestContainerInTwoNetworksIsListedOnce(t *testing.T) {
	got := newFixture().request(t.Context(), inBoth, "GET", "catalog/service/db").Body.String()
	if strings.Count(got, "ServiceID") != 1 {
		t.Error(got)
	}
}

func TestBlockingQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture()
		done := f.watch(t, inShop, "health/service/api?wait=1h")
		f.change(func() {})
		if len(done) > 0 || f.Report().Watchers != 1 {
			t.Fatal("the query ended without a change")
		}

		f.change(func() { f.apiState = report.ReplicaUnhealthy })
		if len(done) == 0 || !strings.Contains((<-done).Body.String(), `"Status":"critical"`) {
			t.Fatal("the query missed a change")
		}

		for wait, want := range map[string]time.Duration{"": defaultWait, "2000ms": 2 * time.Second, "1h": maxWait} {
			began := time.Now()
			if w := <-f.watch(t, inShop, "catalog/services?wait="+wait); w.Code != http.StatusOK || time.Since(began) != want {
				t.Errorf("wait=%s: status %d after %v", wait, w.Code, time.Since(began))
			}
		}

		if w := <-f.watch(t, inShop, "kv/fabio/config?recurse"); w.Code != http.StatusNotFound || w.Header().Get("X-Consul-Index") == "" {
			t.Errorf("watching Fabio's keys: status %d, headers %v", w.Code, w.Header())
		}

		done = f.watch(t, inBoth, "catalog/services?")
		f.change(func() { f.subnets[inBoth] = []netip.Prefix{blog} })
		if got := (<-done).Body.String(); strings.Contains(got, "api") {
			t.Errorf("after leaving the network: %s", got)
		}
	})
}

func TestUnrelatedChangeEndsNoServiceQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture()
		list := f.watch(t, inShop, "catalog/services?")
		health, entries := f.watch(t, inShop, "health/service/other?"), f.watch(t, inShop, "catalog/service/other?")
		f.change(func() { f.apiState = report.ReplicaUnhealthy })
		if len(health)+len(entries) > 0 || len(list) == 0 {
			t.Fatalf("%d queries for another service and %d for the list have ended, want 0 and 1",
				len(health)+len(entries), len(list))
		}

		// With an older index, the client's next query would not block.
		if got, want := (<-health).Header().Get("X-Consul-Index"), (<-list).Header().Get("X-Consul-Index"); got != want {
			t.Errorf("the index after the wait time is %s, want %s", got, want)
		}
	})
}

func TestWatcherLimits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture()
		refused := func(client string, limit int) {
			t.Helper()
			w := <-f.watch(t, client, "catalog/services?")
			if w.Code != http.StatusTooManyRequests || !strings.Contains(w.Body.String(), fmt.Sprint(limit)) {
				t.Errorf("over the limit of %d: %d %s", limit, w.Code, w.Body)
			}
		}

		for range maxClientWatchers {
			f.watch(t, inShop, "catalog/services?")
		}
		refused(inShop, maxClientWatchers)

		for range maxWatchers - maxClientWatchers {
			f.watch(t, inBlog, "catalog/services?")
		}
		refused(inBoth, maxWatchers)

		f.change(func() { f.apiState = report.ReplicaUnhealthy })
		f.watch(t, inShop, "catalog/services?")
		if f.Report().Watchers != 1 || f.Report().Refused != 2 {
			t.Errorf("after all queries have ended: %+v", f.Report())
		}
	})
}

func FuzzParseQuery(f *testing.F) {
	f.Add("index=7&wait=120000ms&stale=&tag=" + url.QueryEscape("traefik.enable=true"))
	f.Add("passing=1&wait=-1s&dc=%zz")
	f.Fuzz(func(t *testing.T, raw string) {
		if q, err := parseQuery(raw); err == nil && (q.waitTime <= 0 || q.waitTime > maxWait) {
			t.Errorf("%q waits for %v", raw, q.waitTime)
		}
	})
}
