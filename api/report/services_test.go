package report

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// withServices returns the report of host1 in a mesh with all kinds of replica.
func withServices() Report {
	r := Report{
		DNS: new(DNS),
		Router: Router{
			ID: "1",
			Peers: []Peer{
				{ID: "1", Nickname: "host1"},
				{ID: "2", Nickname: "host2", RouterDown: true},
				{ID: "3", Nickname: "host3"},
				{ID: "4", Nickname: "evicted", State: "evicted"},
			},
		},
	}
	r.Networks = []Network{{"weft", netip.MustParsePrefix("10.32.0.0/12")}, {"blog", netip.MustParsePrefix("10.33.0.0/24")}}
	container := func(host, id, addr string, unhealthy bool, names ...string) {
		p := netip.MustParsePrefix(addr)
		for _, name := range names {
			r.DNS.Entries = append(r.DNS.Entries, DNSEntry{
				Name:      name,
				Type:      "A",
				Address:   p.Addr(),
				Subnet:    p.Masked(),
				Container: id,
				Peer:      host,
				Hidden:    host == "3",
				Unhealthy: unhealthy,
			})
		}
	}

	container("1", "c1", "10.32.0.1/12", false, "api", "shop-api-1", "c1.shop-api-1", "*.api")
	container("1", "c2", "10.32.0.2/12", true, "api", "a")
	container("2", "c3", "10.32.0.3/12", false, "api", "shop-api-1")
	container("3", "c4", "10.32.0.4/12", false, "api")
	container("4", "c5", "10.32.0.5/12", false, "api")
	container("1", "c6", "10.33.0.1/24", true, "api", "blog-api-1")

	r.DNS.Entries = append(r.DNS.Entries,
		DNSEntry{Name: "printer", Type: "A", Address: netip.MustParseAddr("192.0.2.1"), Peer: "1"},
		DNSEntry{Name: "api", Type: "SRV", Data: "8080 c1.shop-api-1.weft.local.", Container: "c1", Peer: "1"},
		DNSEntry{Name: "api", Type: "SRV", Data: "22 c1.shop-api-1.weft.local.", Container: "c1", Peer: "1"},
		DNSEntry{Name: "_http._tcp", Type: "SRV", Data: "8080 c1.shop-api-1.weft.local.", Container: "c1", Peer: "1"},
		DNSEntry{Name: "_dns._udp.api", Type: "SRV", Data: "53 c3.api.weft.local.", Container: "c3", Peer: "2"})
	r.VirtualIPs = []VirtualIP{
		{Name: "api", Subnet: netip.MustParsePrefix("10.33.0.0/24"), Address: netip.MustParseAddr("250.33.0.7")},
	}
	return r
}

func TestRenderServices(t *testing.T) {
	services := Services(withServices(), ServiceFilter{MainOnly: true})
	want := `NAME     NETWORK  VIRTUAL IP  HEALTHY  PORTS                    HOSTS
api      weft     -           1/4      22,dns/udp=53,http=8080  host1,host2,host3
api      blog     250.33.0.7  0/1      -                        host1
printer  -        -           1/1      -                        host1
NAME  HOST   CONTAINER  ADDRESS    PORTS         STATE        NETWORK
api   host1  c1         10.32.0.1  22,http=8080  healthy      weft
api   host1  c2         10.32.0.2  -             unhealthy    weft
api   host2  c3         10.32.0.3  dns/udp=53    unknown      weft
api   host3  c4         10.32.0.4  -             unreachable  weft
`
	if diff := cmp.Diff(want, RenderServices(services)+RenderReplicas(services[:1])); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestServiceMetrics(t *testing.T) {
	var got []string
	for _, s := range Metrics(withServices()) {
		if strings.HasPrefix(s.Name, "weft_service") {
			got = append(got, fmt.Sprint(s.Name, s.Labels, s.Value))
		}
	}
	slices.Sort(got)

	want := []string{
		"weft_service_healthy_replicasmap[network: service:printer] 1",
		"weft_service_healthy_replicasmap[network:weft service:api] 1",
		"weft_service_replicasmap[service:api state:healthy] 1",
		"weft_service_replicasmap[service:api state:unhealthy] 2",
		"weft_service_replicasmap[service:printer state:healthy] 1",
		"weft_service_replicasmap[service:printer state:unhealthy] 0",
		"weft_servicesmap[state:degraded] 1",
		"weft_servicesmap[state:down] 1",
		"weft_servicesmap[state:healthy] 1",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestBalanceMarkIsNotText(t *testing.T) {
	got := portsAndTexts([]DNSEntry{
		{Name: "api", Type: "TXT", Data: "weft.balance", Container: "c1", Peer: "1"},
		{Name: "api", Type: "TXT", Data: "weft.balance.affinity=client", Container: "c1", Peer: "1"},
		{Name: "api-1", Type: "TXT", Data: "blue", Container: "c1", Peer: "1"},
	})[containerKey{"1", "c1"}].Text
	if len(got) != 1 || got[0] != "blue" {
		t.Errorf("got %q, want only the container's own text", got)
	}
}

func TestOwnHostShowsTheSameHealth(t *testing.T) {
	own, other := withServices(), withServices()
	own.Attachments = []Attachment{{Container: "c6", Running: true, Addresses: []netip.Prefix{netip.MustParsePrefix("10.33.0.1/24")}}}
	other.Router.ID = "2"
	for _, r := range []Report{own, other} {
		all := Containers(r)
		c := all[slices.IndexFunc(all, func(c Container) bool { return c.Container == "c6" })]
		if c.State != "unhealthy" || !slices.Equal(c.Networks, []string{"blog"}) {
			t.Errorf("host %s shows %+v, want it unhealthy on the network blog", r.Router.ID, c)
		}
	}
}

func TestContainerNamesOfCompose1AreNoServices(t *testing.T) {
	replicas := []Replica{{Host: "1", Container: "a"}, {Host: "2", Container: "b"}}
	got := MainServices([]Service{{Name: "shop_web_1", Replicas: replicas}, {Name: "web", Replicas: replicas}})
	if len(got) != 1 || got[0].Name != "web" {
		t.Errorf("MainServices = %+v, want only web", got)
	}
}

func TestHealthyReplicas(t *testing.T) {
	r := withServices()
	r.DNS.Entries = nil
	add := func(host, id, addr string, names ...string) {
		p := netip.MustParsePrefix(addr)
		for _, name := range names {
			r.DNS.Entries = append(r.DNS.Entries,
				DNSEntry{Name: name, Type: "A", Address: p.Addr(), Subnet: p.Masked(), Container: id, Peer: host})
		}
	}
	exports := func(when string, want map[string]float64) {
		t.Helper()
		got := map[string]float64{}
		for _, s := range Metrics(r) {
			if s.Name == "weft_service_healthy_replicas" {
				got[s.Labels["service"]+"."+s.Labels["network"]] += s.Value
			}
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", when, diff)
		}
	}

	add("1", "c1", "10.32.0.1/12", "db", "d", "shop-db-1")
	add("1", "c2", "10.33.0.1/24", "db")
	add("1", "c2", "10.33.0.2/24", "db")
	add("1", "c3", "10.33.0.3/24", "db")
	add("3", "c4", "10.33.0.4/24", "db")
	exports("with a shorter alias and a second address", map[string]float64{"db.weft": 1, "d.weft": 1, "db.blog": 2})

	for i, e := range r.DNS.Entries {
		r.DNS.Entries[i].Unhealthy = e.Container == "c1"
	}
	exports("with an unhealthy namesake", map[string]float64{"db.blog": 2})

	r.Router.AddNotices(Notice{Code: NoticeRefusedByMember, Message: "this host was evicted"})
	exports("after an eviction", map[string]float64{})
}
