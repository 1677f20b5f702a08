package report

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/api"
)

var mainWithStopped = ServiceFilter{MainOnly: true, WithStopped: true}

// twoHosts returns the report of host1, and a function that adds a container to it.
func twoHosts() (*Report, func(host string, runs bool, names ...string)) {
	r := &Report{
		DNS: new(DNS),
		Router: Router{
			ID: "1",
			Peers: []Peer{
				{ID: "1", Nickname: "host1", State: PeerAlive}, {ID: "2", Nickname: "host2", State: PeerAlive},
			},
		},
	}
	subnet := netip.MustParsePrefix("10.32.0.0/12")
	addr := subnet.Addr()
	return r, func(host string, runs bool, names ...string) {
		addr = addr.Next()
		for _, name := range names {
			id := addr.String()
			if runs {
				r.DNS.Entries = append(r.DNS.Entries,
					DNSEntry{Name: name, Type: "A", Container: id, Peer: host, Address: addr, Subnet: subnet})
			} else {
				r.DNS.Stopped = append(r.DNS.Stopped,
					StoppedName{Name: name, Container: id, Peer: host, Address: addr, Subnet: subnet})
			}
		}
	}
}

func TestDownMetric(t *testing.T) {
	r, add := twoHosts()
	// This container was listed as orders while that name had a virtual IP.
	add("1", false, "a1", "orders")
	add("1", false, "web1", "web")
	add("2", true, "web2", "web")
	add("2", false, "db", "shop-db-1")

	for _, tt := range []struct {
		state      string
		routerDown bool
		want       string
	}{
		{PeerAlive, false, "a1 orders"},
		{PeerAlive, true, "a1 db orders"},
		{PeerLeft, false, "a1 db orders"},
		{PeerFailed, false, "a1 db orders"},
		{PeerUnseen, false, "a1 db orders"},
	} {
		r.Router.Peers[1].State, r.Router.Peers[1].RouterDown = tt.state, tt.routerDown
		var down []string
		for _, s := range Metrics(*r) {
			if s.Name == "weft_service_down" {
				down = append(down, s.Labels["service"])
			}
		}
		slices.Sort(down)
		if got := strings.Join(down, " "); got != tt.want {
			t.Errorf("%+v: got %q", tt, got)
		}
	}
}

func TestStoppedContainerDoesNotUnlistRunningOne(t *testing.T) {
	r, add := twoHosts()
	add("1", true, "db", "postgres")
	add("1", false, "db-old", "postgres")
	if got := Services(*r, mainWithStopped); len(got) != 2 || got[0].Name != "db" || got[1].Name != "postgres" {
		t.Errorf("listed are %v, want db and postgres", got)
	}
}

func TestLeftoversDoNotBuryAnotherHostsService(t *testing.T) {
	r, add := twoHosts()
	for i := range 10 {
		add("1", false, fmt.Sprint("a", i))
	}
	add("2", false, "db")
	const want = "db is stopped on host2; a0, a1, a2, a3, a4, a5, a6, a7 and 2 more are stopped on host1"
	if got := DescribeStopped(Services(*r, mainWithStopped)); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestLeftoversDoNotBuryServiceOnTheirHost(t *testing.T) {
	r, add := twoHosts()
	for i := range 10 {
		add("1", false, fmt.Sprint("build-", i))
	}
	add("1", false, "postgres")
	if got := DescribeStopped(Services(*r, mainWithStopped)); !strings.HasPrefix(got, "postgres, build-0, ") {
		t.Errorf("got %q, want postgres first", got)
	}
}

// A host that dies abruptly announces nothing.
func TestDownMetricOfDeadHost(t *testing.T) {
	r, add := twoHosts()
	add("2", true, "db")
	r.Router.Peers[1].State = PeerFailed
	r.DNS.Entries[0].Hidden = true
	got := slices.DeleteFunc(Metrics(*r), func(s api.Sample) bool { return s.Name != "weft_service_down" })
	const want = "map[name:host2 network:10.32.0.0/12 service:db state:unreachable]"
	if len(got) != 1 || fmt.Sprint(got[0].Labels) != want {
		t.Errorf("got %v, want one sample with %s", got, want)
	}
}

func TestServicesToList(t *testing.T) {
	r, add := twoHosts()
	add("1", true, "web", "shop-web-1")
	add("2", false, "web", "shop-web-2") // the service still runs
	add("2", false, "db", "shop-db-1")
	add("2", false, "orders")
	r.VirtualIPs = []VirtualIP{
		{Name: "orders", Subnet: r.DNS.Stopped[0].Subnet, Address: netip.MustParseAddr("250.32.0.1")},
	}
	add("2", false, "job")
	r.DNS.Stopped[len(r.DNS.Stopped)-1].Completed = true

	const want = `NAME    NETWORK       VIRTUAL IP  HEALTHY  PORTS  HOSTS
db      10.32.0.0/12  -           0/1      -      host2
orders  10.32.0.0/12  250.32.0.1  0/1      -      host2
web     10.32.0.0/12  -           1/1      -      host1
`
	if got := RenderServices(ServicesToList(*r)); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	if got := DescribeStopped(Services(*r, mainWithStopped)); got != "db, orders are stopped on host2" {
		t.Errorf("the web UI says %q", got)
	}
}
