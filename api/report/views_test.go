package report

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

var viewedAt = time.Date(2026, 11, 22, 10, 0, 0, 0, time.UTC)

// twoProjects returns host1's report of a mesh with every kind of host, and two projects whose services have the same
// names.
func twoProjects() Report {
	prefix := netip.MustParsePrefix
	shop, blog := Network{"shop_default", prefix("10.44.0.0/22")}, Network{"blog_default", prefix("10.45.0.0/22")}
	backend := Network{"shop_backend", prefix("10.46.0.0/22")}
	r := Report{
		IPAM:     &IPAM{DefaultSubnet: "10.32.0.0/12"},
		DNS:      &DNS{Domain: "weft.local."},
		Networks: []Network{shop, blog, backend, {"split", prefix("10.1.0.0/24")}, {"split", prefix("10.2.0.0/24")}},
		Clients:  []Client{{Name: "laptop", Addresses: []netip.Prefix{prefix("10.32.0.9/12")}}},
		Router: Router{
			ID:        "1",
			Nickname:  "host1",
			IPv6Range: prefix("fd12:3456:789a:bcde::/96"),
			Peers: []Peer{
				{ID: "1", Nickname: "host1", Self: true, Networks: []Network{shop, backend, {Name: "new"}, {Name: blog.Name}}},
				{ID: "2", Nickname: "host2", Networks: []Network{shop, blog}, DualStack: []netip.Prefix{shop.Subnet}},
				{ID: "3", Nickname: "host3", State: "failed", LastContact: viewedAt.Add(-5 * time.Minute), Networks: []Network{blog}},
				{ID: "4", Nickname: "twin", Ambiguous: true, RouterDown: true, Networks: []Network{{"split", prefix("10.1.0.0/24")}}},
				{ID: "5", Nickname: "twin", Ambiguous: true, State: "left", Networks: []Network{{"split", prefix("10.2.0.0/24")}}},
				{ID: "6", Nickname: "removed", State: "failed", TakenBy: "1(host1)", DualStack: []netip.Prefix{blog.Subnet}},
				{ID: "7", Nickname: "stolen", State: "evicted"},
			},
			Connections: []Connection{
				{Peer: "2", State: "established", Path: "direct", Endpoint: "203.0.113.200:40000", RTT: 420 * time.Microsecond},
				{Peer: "3", State: "failed", Path: "direct", RTT: time.Millisecond},
				{Peer: "4", State: "established", Path: "relay", Endpoint: "via host2", Via: "host2", RTT: 12 * time.Millisecond},
				{Peer: "5", State: "failed"},
				{Endpoint: "192.0.2.99:6783", State: "failed"},
			},
		},
	}
	for i := range r.Router.Peers {
		r.Router.Peers[i].Version, r.Router.Peers[i].Endpoints = fmt.Sprintf("0.%d.0", 5-i%5), []string{fmt.Sprintf("192.0.2.%d:6783", i+1)}
	}

	run := func(host, id, addrs string, access *Access, names ...string) {
		a := Attachment{Container: id, Running: true, Access: access}
		for text := range strings.FieldsSeq(addrs) {
			p := prefix(text)
			a.Addresses = append(a.Addresses, p)
			for i, name := range names {
				a.Name = names[len(names)-1]
				r.DNS.Entries = append(r.DNS.Entries, DNSEntry{
					Name:      name,
					Type:      "A",
					Address:   p.Addr(),
					Subnet:    p.Masked(),
					Container: id,
					Peer:      host,
					Hidden:    host == "3",
					Unhealthy: id == "c4",
					Canonical: i > 0 && name == a.Name,
				})
			}
		}
		if host == "1" {
			r.Attachments = append(r.Attachments, a)
		}
	}

	rules := strings.Fields("web:5432 backup.tools 192.0.2.0/24 metrics:9187")
	run("1", "c1", "10.46.0.1/22", &Access{Restricted: true, Rules: rules}, "db", "shop-db-1")
	run("1", "c2", "10.44.0.1/22 10.46.0.2/22", &Access{}, "web", "shop-web-1")
	run("2", "c3", "10.44.0.2/22", nil, "c3.shop-web-1", "web", "shop-web-1")
	run("2", "c4", "10.45.0.1/22", nil, "web", "blog-web-1")
	run("3", "c5", "10.45.0.2/22", nil, "db", "blog-db-1")
	run("4", "c6", "10.32.0.6/12", nil, "old")
	run("6", "c7", "10.32.0.7/12", nil, "gone")
	run("1", "cni:1:eth0", "10.32.0.3/12", &Access{Policies: []string{"x/db"}}, "db.x")
	run("1", "netns:/run/netns/a", "10.9.0.1/24", &Access{Restricted: true, Problem: "malformed"})
	run("1", "weft:publish", "10.44.0.3/22", nil)
	run("2", "weft:expose", "10.32.0.2/12", nil, "host2")
	run("2", ClientPrefix+"phone", "10.32.0.8/12", nil, "phone")
	r.Attachments = append(r.Attachments, Attachment{Container: "c8", Name: "batch", Addresses: []netip.Prefix{prefix("10.32.0.4/12")}})
	return r
}

func TestViews(t *testing.T) {
	r := twoProjects()
	got := "\n" + RenderHosts(Hosts(r), viewedAt) + "\n" + RenderNetworks(Networks(r)) + "\n" + RenderWorkloads(Workloads(r))
	const want = `
NAME     STATE        ADDRESS        PATH         LATENCY  VERSION  CONTAINERS  LAST CONTACT
host1    up           192.0.2.1      self         -        0.5.0    4           now
host2    up           203.0.113.200  direct       0.4ms    0.4.0    2           now
host3    unreachable  192.0.2.3      -            -        0.3.0    1           5m ago
4(twin)  router-down  192.0.2.4      relay:host2  12.0ms   0.2.0    1           now
5(twin)  stopped      192.0.2.5      -            -        0.1.0    0           unknown

NAME          SUBNET        IPV6                            IN USE     HOSTS
blog_default  10.45.0.0/22  -                               2/1022     host1,host2,host3
new           unassigned    -                               -          host1
shop_backend  10.46.0.0/22  -                               2/1022     host1
shop_default  10.44.0.0/22  fd12:3456:789a:bcde::a2c:0/118  3/1022     host1,host2
split         10.1.0.0/24   -                               0/254      4(twin)
split         10.2.0.0/24   -                               0/254      5(twin)
weft          10.32.0.0/12  -                               6/1048574  host1,host2,4(twin)
-             10.9.0.0/24   -                               1/254      host1

NAME                HOST     NETWORKS         ADDRESSES     HEALTH       ACCESS
batch               host1    weft             10.32.0.4     stopped      -
blog-db-1           host3    blog_default     10.45.0.2     unreachable  -
blog-web-1          host2    blog_default     10.45.0.1     unhealthy    -
db.x                host1    weft             10.32.0.3     healthy      policy(x/db)
netns:/run/netns/a  host1    10.9.0.0/24      10.9.0.1      healthy      (closed)
old                 4(twin)  weft             10.32.0.6     unknown      -
shop-db-1           host1    shop_backend     10.46.0.1     healthy      web:5432,backup.tools,+2
shop-web-1          host1    shop_default,+1  10.44.0.1,+1  healthy      (open)
shop-web-1          host2    shop_default     10.44.0.2     healthy      -
`
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}

	for line := range strings.Lines(got) {
		if len(line) > tableWidth+1 {
			t.Errorf("a line exceeds %d columns: %s", tableWidth, line)
		}
	}
}

func TestDisputedSubnetCountsForOneNetwork(t *testing.T) {
	r := twoProjects()
	r.Router.Peers[3].Networks = []Network{{"rival", netip.MustParsePrefix("10.44.0.0/22")}}
	misplaced := netip.MustParsePrefix("10.44.0.9/22")
	r.Misplaced = []netip.Prefix{misplaced}
	r.Attachments = append(r.Attachments, Attachment{Container: "c9", Name: "returned", Addresses: r.Misplaced})

	got := map[string]string{}
	for _, n := range Networks(r) {
		got[n.Name] = fmt.Sprint(n.InUse, n.Hosts)
	}
	if got["shop_default"] != "3 [host1 host2]" || got["rival"] != "0 [4(twin)]" {
		t.Errorf("the addresses in use and the hosts are %q", got)
	}

	for _, w := range Workloads(r) {
		if w.Name == "returned" && len(w.Networks) > 0 {
			t.Errorf("a disconnected container is on %v", w.Networks)
		}
	}
}

func TestAllNetworksOfAWorkloadAreShownIfTheyFit(t *testing.T) {
	web := slices.DeleteFunc(Workloads(twoProjects()), func(w Workload) bool { return w.Name != "shop-web-1" })
	if got := RenderWorkloads(web); !strings.Contains(got, " shop_default,shop_backend  10.44.0.1,10.46.0.2 ") {
		t.Errorf("want both networks and addresses in the table:\n%s", got)
	}
}

func TestStatusNamesUnreachableHosts(t *testing.T) {
	const want = "    Unreachable: host3, last contact 2026-11-22 09:55:00 UTC\n    Unreachable: 5(twin) (stopped)\n"
	if got := RenderStatus(twoProjects()); !strings.Contains(got, want) || strings.Count(got, "Unreachable") != 2 {
		t.Errorf("want exactly these unreachable hosts:\n%sgot:\n%s", want, got)
	}
}

func TestContainersOfOtherHostsAreUnknownWithoutDNS(t *testing.T) {
	r := twoProjects()
	r.DNS = nil
	if hosts := Hosts(r); *hosts[0].Containers != 4 || hosts[1].Containers != nil {
		t.Errorf("want 4 containers on this host and an unknown number on the next:\n%s", RenderHosts(hosts, viewedAt))
	}
}
