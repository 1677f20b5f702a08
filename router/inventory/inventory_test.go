package inventory

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"weft/api/report"
	"weft/dev/fakecore"
	"weft/dns/directory"
	"weft/mesh"
	"weft/peer"
	"weft/router/meshquery"
)

var (
	addr, prefix = netip.MustParseAddr, netip.MustParsePrefix
	shop, blog   = report.Network{Name: "shop", Subnet: prefix("10.40.0.0/16")}, report.Network{Name: "blog", Subnet: prefix("10.41.0.0/16")}
)

// fakeHost implements Sources. Host N owns the addresses 10.X.N.Y.
type fakeHost struct {
	*Service
	mesh    *fakeMesh
	number  int
	queries *meshquery.Service
	isOlder bool

	occupants []report.Occupant
	ports     []report.ForwardedPort
	denied    report.Denied
	deniedErr error
	vips      []report.VirtualIP
}

// fakeMesh connects real services in memory. All hosts have the same replicated state.
type fakeMesh struct {
	hosts      []*fakeHost // host1 first
	members    []mesh.Host
	dns        report.DNS
	publishers []netip.Addr
	calls      atomic.Int32
}

func idOf(number int) peer.ID { return peer.ID{1, byte(number)} }

func newMesh(size int) *fakeMesh {
	m := &fakeMesh{dns: report.DNS{Domain: "weft.local."}}
	for i := 1; i <= size; i++ {
		record := mesh.Record{Nickname: fmt.Sprint("host", i)}
		m.members = append(m.members, mesh.Host{ID: idOf(i), Liveness: mesh.Alive, Record: record})
	}
	for i := 1; i <= size; i++ {
		h := &fakeHost{mesh: m, number: i}
		state := &hostState{host: h}
		state.Known.Networks = directory.NewNetworks(netip.Prefix{}, []directory.Network{directory.Network(shop), directory.Network(blog)})
		state.Networks.ByName = state.Known.Networks
		h.queries = meshquery.New(state, h)
		h.Service = New(state, h.queries, h)
		m.hosts = append(m.hosts, h)
	}
	return m
}

type hostState struct {
	fakecore.State
	host *fakeHost
}

func (s *hostState) Mesh() *mesh.State {
	return &mesh.State{Self: idOf(s.host.number), Hosts: s.host.mesh.members}
}

func (s *hostState) Members() ([]mesh.Host, bool) {
	return slices.Delete(slices.Clone(s.host.mesh.members), s.host.number-1, s.host.number), true
}

func (h *fakeHost) RTT(peer.ID) time.Duration   { return 0 }
func (h *fakeHost) IsUnresponsive(peer.ID) bool { return false }

func (h *fakeHost) Call(ctx context.Context, to peer.ID, _ string, body []byte) ([]byte, error) {
	h.mesh.calls.Add(1)
	other := h.mesh.hosts[to[1]-1]
	if other.isOlder {
		return nil, &mesh.CallError{Text: "unknown call"}
	}
	return other.queries.Handle(ctx, idOf(h.number), body)
}

func (h *fakeHost) Listing() report.Report {
	rep := report.Report{DNS: &h.mesh.dns, Networks: []report.Network{shop, blog}}
	rep.Router.ID = idOf(h.number).String()
	for i, m := range h.mesh.members {
		// The second address is that of a NAT gateway, so it is on none of the host's interfaces.
		endpoints := []string{fmt.Sprintf("192.0.2.%d:6783", i+1), fmt.Sprintf("198.18.0.%d:6783", i+1)}
		rep.Router.Peers = append(rep.Router.Peers, report.Peer{ID: m.ID.String(), Nickname: m.Record.Nickname, Endpoints: endpoints})
	}
	for _, o := range h.occupants {
		if len(o.Addresses) > 0 {
			rep.Attachments = append(rep.Attachments, o.Attachment)
		}
	}
	return rep
}

func (h *fakeHost) Occupants(context.Context) []report.Occupant { return slices.Clone(h.occupants) }
func (h *fakeHost) Ports() []report.ForwardedPort               { return h.ports }
func (h *fakeHost) Denied() (report.Denied, error)              { return h.denied, h.deniedErr }
func (h *fakeHost) VirtualIPs() []report.VirtualIP              { return h.vips }
func (h *fakeHost) Publishers() []netip.Addr                    { return h.mesh.publishers }

func (h *fakeHost) IsHostAddr(a netip.Addr) bool {
	return a == addr(fmt.Sprint("192.0.2.", h.number))
}

func (h *fakeHost) HostOwns(host string, a netip.Addr) bool {
	return a.Is4() && a.As4()[0] == 10 && host == idOf(int(a.As4()[2])).String()
}

// has adds a running occupant. It gets a DNS record unless dnsName is empty.
func (h *fakeHost) has(key, name, address, dnsName string) *report.Occupant {
	o := report.Occupant{Container: key, Name: name, Running: true, Access: &report.Access{}}
	if address != "" {
		o.Addresses = []netip.Prefix{prefix(address + "/16")}
	}
	if dnsName != "" {
		o.Names = []string{dnsName + ".weft.local."}
		h.mesh.dns.Entries = append(h.mesh.dns.Entries, report.DNSEntry{
			Name: dnsName, Address: addr(address), Subnet: o.Addresses[0].Masked(), Container: key, Peer: idOf(h.number).String(),
		})
	}
	h.occupants = append(h.occupants, o)
	return &h.occupants[len(h.occupants)-1]
}

func published(at, to, network string) report.ForwardedPort {
	return report.ForwardedPort{Kind: report.PortPublished, State: report.PortOpen, At: at, To: to, Network: network}
}

// mixedMesh has two hosts that answer, host3 with an older release, and host4, which is off.
func mixedMesh() *fakeMesh {
	m := newMesh(4)
	host1, host2, host3, host4 := m.hosts[0], m.hosts[1], m.hosts[2], m.hosts[3]
	host3.isOlder, m.members[3].Liveness = true, mesh.Failed

	host1.has("a1", "shop-web-1", "10.40.1.1", "web")
	host1.has("weft:publish", "", "10.40.1.2", "")
	host1.ports = []report.ForwardedPort{published("8080", "web:80", "shop"), published("8081", "web:80", "blog")}
	host1.vips = []report.VirtualIP{{Name: "web", Subnet: shop.Subnet, Address: addr("250.40.0.1")}}

	db := host2.has("b1", "shop-db-1", "10.40.2.1", "db")
	db.Access, db.IPv6Addresses = &report.Access{Restricted: true, Rules: []string{"web:5432"}}, []netip.Prefix{prefix("fd01::a28:201/112")}
	host2.has("b2", "blog-db-1", "10.41.2.1", "").Running = false
	host2.has("b3", "no_name", "10.41.2.2", "")
	paused := host2.has("b4", "frozen", "10.41.2.3", "frozen")
	paused.State, paused.Unready = report.WorkloadPaused, true
	loop := host2.has("b5", "loop", "10.41.2.4", "")
	loop.State, loop.Running = report.WorkloadRestarting, false
	created := host2.has("b6", "created", "", "")
	created.Running, created.Networks = false, []string{"blog"}
	host2.has("client:laptop", "", "10.40.2.5", "laptop")
	host2.has("weft:import:pg@shop", "pg", "10.40.2.6", "pg")
	host2.has("weft:expose", "office", "10.40.2.7", "office")
	host2.has("held:job", "", "10.40.2.8", "")
	host2.ports = []report.ForwardedPort{{Kind: report.PortImported, State: report.PortOpen, At: "pg.shop:5432", To: "localhost:5432", Host: "host1"}}
	host2.vips = []report.VirtualIP{{Name: "db", Subnet: shop.Subnet, Address: addr("250.40.0.1")}}

	host3.has("c1", "shop-old-1", "10.40.3.1", "old")
	host3.has("weft:import:ldap", "ldap", "10.40.3.3", "ldap")
	m.publishers = []netip.Addr{addr("10.40.1.2"), addr("10.40.3.2")}
	host4.has("d1", "shop-away-1", "10.40.4.1", "away")
	m.dns.Entries[len(m.dns.Entries)-1].Hidden = true
	m.dns.Stopped = []report.StoppedName{{Name: "nightly", Container: "d2", Peer: idOf(4).String(), Address: addr("10.40.4.2"), Subnet: shop.Subnet}}
	m.dns.Entries = append(m.dns.Entries, report.DNSEntry{Name: "printer", Address: addr("198.51.100.7"), Peer: idOf(2).String()})
	return m
}

func (h *fakeHost) complete(t testing.TB, scope Scope) report.Inventory {
	return h.Complete(t.Context(), scope, h.Listing())
}

func wantText(t *testing.T, got, want string) {
	t.Helper()
	if diff := cmp.Diff(strings.TrimPrefix(want, "\n"), got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestHostsAgreeOnContainersAndCounts(t *testing.T) {
	for _, h := range mixedMesh().hosts[:2] {
		inv := h.complete(t, AllHosts)
		got := report.RenderWorkloads(inv.Workloads()) + inv.Gaps.Footer()
		for _, row := range inv.Hosts() {
			got += fmt.Sprintln(row.Name, *row.Containers)
		}
		for _, row := range inv.Networks() {
			got += fmt.Sprintln(row.Name, row.InUse)
		}
		wantText(t, got, `
NAME        HOST   NETWORKS  ADDRESSES  HEALTH       ACCESS
away        host4  shop      10.40.4.1  unreachable  -
blog-db-1   host2  blog      10.41.2.1  stopped      (open)
created     host2  blog      -          stopped      (open)
frozen      host2  blog      10.41.2.3  paused       (open)
loop        host2  blog      10.41.2.4  restarting   (open)
no_name     host2  blog      10.41.2.2  healthy      (open)
old         host3  shop      10.40.3.1  healthy      -
shop-db-1   host2  shop      10.40.2.1  healthy      web:5432
shop-web-1  host1  shop      10.40.1.1  healthy      (open)
The list is incomplete for host4 (off); host3 (older release).
host1 1
host2 3
host3 1
host4 1
blog 4
shop 10
`)
	}
}

func TestScriptsGetTheRowsAndNamesOfTheReport(t *testing.T) {
	var got string
	for _, w := range mixedMesh().hosts[0].complete(t, AllHosts).KnownWorkloads() {
		got += fmt.Sprintln(w.Name, w.Health, w.Access.Words())
	}
	wantText(t, got, `
away unreachable []
db healthy [web:5432]
frozen unhealthy [(open)]
old healthy []
shop-web-1 healthy [(open)]
`)
}

func TestTruncatedAnswerKeepsRunningContainers(t *testing.T) {
	m := newMesh(2)
	for i := range 10_000 {
		m.hosts[1].has(fmt.Sprint("a", i), "job", "", "").Running = false
	}
	m.hosts[1].has("z", "db", "10.40.2.1", "db")

	inv := m.hosts[0].complete(t, AllHosts)
	all := inv.Workloads()
	if all[0].Name != "db" || all[0].Access == nil || all[1].Name != "job" || inv.Gaps.Line() != "incomplete for host2 (truncated)" {
		t.Errorf("got %+v first, and %q", all[:2], inv.Gaps.Line())
	}
}

func TestFilter(t *testing.T) {
	all := mixedMesh().hosts[0].complete(t, AllHosts).Workloads()
	for word, want := range map[string]string{
		"DB": "blog-db-1 shop-db-1", "host3": "old", "paused": "frozen", "10.40.1.": "shop-web-1", "5432": "shop-db-1", "b2": "",
	} {
		var names []string
		for _, w := range all {
			if w.Matches(word) {
				names = append(names, w.Name)
			}
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("%s matches %q, want %q", word, got, want)
		}
	}
}

func TestPorts(t *testing.T) {
	h := mixedMesh().hosts[0]
	wantText(t, report.RenderPorts(h.listPorts(t.Context(), AllHosts, h.Listing())), `
HOST   KIND       PORT          TARGET          NETWORK  STATE
host1  published  8080          web:80          shop     open
host1  published  8081          web:80          blog     open
host2  import     pg.shop:5432  localhost:5432  -        open
host3  import     ldap          -               shop     unknown
The list is incomplete for host4 (off); host3 (older release).
`)
}

func TestDenied(t *testing.T) {
	m := newMesh(3)
	label := "weft.allow=" + strings.Repeat("a-long-name:5432,", 100) + "last:1"
	m.hosts[0].denied.Connections = []report.Denial{{Port: 1, Last: time.Unix(1, 0)}}
	m.hosts[1].denied = report.Denied{
		Connections: []report.Denial{{Port: 2, Last: time.Unix(2, 0), Host: "host1"}},
		Audits:      []report.Audit{{Name: "db", Label: label, Host: "host1"}},
		Incomplete:  true,
	}
	m.hosts[2].deniedErr = errors.New("no firewall")

	denied, err := m.hosts[0].listDenied(t.Context(), AllHosts)
	if err != nil || !denied.Incomplete || denied.Gaps.Line() != "incomplete for host3 (no answer)" {
		t.Errorf("got %+v, %v", denied, err)
	}
	if c := denied.Connections; len(c) != 2 || c[0].Port != 2 || c[0].Host != "host2" || c[1].Host != "host1" {
		t.Errorf("the denials are %+v", c)
	}
	if a := denied.Audits; len(a) != 1 || a[0].Label != label || a[0].Host != "host2" {
		t.Errorf("the audits are %+v", a)
	}
	if _, err := m.hosts[2].listDenied(t.Context(), AllHosts); err == nil {
		t.Error("a host has hidden its own failure")
	}
}

func TestDenialsFollowTheAskingHostsClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, now := newMesh(4), time.Now()
		answerWith := func(h *fakeHost, clock, denied time.Time) {
			meshquery.Register(h.queries, "denied", func(ctx context.Context, args noArgs) []deniedRow {
				rows := h.ownDenied(ctx, args)
				if !rows[0].Clock.Equal(now) {
					t.Errorf("the answer has the clock %v", rows[0].Clock)
				}
				rows[0].Clock = clock
				return rows
			})
			h.denied.Connections = []report.Denial{{Last: denied}}
			h.denied.Audits = []report.Audit{{Since: denied, Clients: []report.AuditedClient{{Last: denied}}}}
		}
		fast, slow := now.Add(time.Hour), now.Add(-24*time.Hour)
		answerWith(m.hosts[1], fast, fast.Add(-30*time.Second))
		answerWith(m.hosts[2], slow, slow.Add(-10*time.Second))
		answerWith(m.hosts[3], time.Time{}, now.Add(-20*time.Second)) // an answer without a clock

		denied, _ := m.hosts[0].listDenied(t.Context(), AllHosts)
		var got string
		for _, d := range denied.Connections {
			got += fmt.Sprintln("denial", d.Host, now.Sub(d.Last))
		}
		for _, a := range denied.Audits {
			got += fmt.Sprintln("audit", a.Host, now.Sub(a.Since), now.Sub(a.Clients[0].Last))
		}
		wantText(t, got, `
denial host3 10s
denial host4 20s
denial host2 30s
audit host2 30s 30s
audit host3 10s 10s
audit host4 20s 20s
`)
	})
}

func TestWhois(t *testing.T) {
	h := mixedMesh().hosts[0]
	for address, want := range map[string]string{
		"10.40.1.1":               "container shop-web-1 on host1 (shop, healthy)",
		"[::ffff:10.40.2.1]:4000": "container shop-db-1 on host2 (shop, healthy)",
		"[fd01::a28:201]":         "container shop-db-1 on host2 (shop, healthy)",
		"10.41.2.1:80":            "container blog-db-1 on host2 (blog, stopped)",
		"10.41.2.4":               "container loop on host2 (blog, restarting)",
		"10.40.1.2":               "the published ports of host1 (shop, 8080->web:80)",
		"10.40.2.5":               "client laptop on host2 (shop)",
		"10.40.2.6":               "import pg on host2 (shop)",
		"10.40.2.7":               "the host host2 (shop)",
		"10.40.2.8":               "reservation job on host2 (shop)",
		"192.0.2.2":               "the host host2",
		"198.18.0.1":              "the host host1",
		"198.18.0.2":              "the host host2",
		"198.51.100.7":            "name printer on host2",
		"250.40.0.1":              "virtual-ip web on host1 (shop); virtual-ip db on host2 (shop)",
		"192.175.48.200":          "the published ports of host1 (8080->web:80, 8081->web:80); the published ports of host3",

		"10.40.3.1": "container old on host3 (shop, healthy)",
		"10.40.3.2": "the published ports of host3 (shop)",
		"10.40.3.3": "import ldap on host3 (shop)",
		"10.40.3.9": "the range of host3, which has not answered",
		"10.40.4.1": "container away on host4 (shop, unreachable)",
		"10.40.4.2": "container nightly on host4 (shop, stopped)",
		"192.0.2.4": "the host host4",

		"10.40.2.99":    "",
		"fd01::a29:202": "", // its IPv4 counterpart belongs to a container without IPv6
		"203.0.113.1":   "",
	} {
		whois, err := h.Whois(t.Context(), AllHosts, ParseAddr(address))
		var got []string
		for _, o := range whois.Owners {
			got = append(got, o.String())
		}
		if strings.Join(got, "; ") != want || (err != nil) != (want == "") {
			t.Errorf("%s: got %q (%v), want %q", address, got, err, want)
		}
	}
}

func TestNamesakeHostsAreToldApart(t *testing.T) {
	m := mixedMesh()
	m.members[1].Record.Nickname = "host1"
	whois, _ := m.hosts[0].Whois(t.Context(), AllHosts, addr("10.40.2.1"))
	if got, want := whois.Owners[0].Host, idOf(2).String()+"(host1)"; got != want {
		t.Errorf("the host is %q, want %q", got, want)
	}
}

func TestOtherUsersCauseNoCall(t *testing.T) {
	m := mixedMesh()
	h := m.hosts[0]
	inv := h.Complete(t.Context(), ThisHost, h.Listing())
	h.listPorts(t.Context(), ThisHost, h.Listing())
	_, _ = h.listDenied(t.Context(), ThisHost)
	whois, _ := h.Whois(t.Context(), ThisHost, addr("10.41.2.2"))

	if calls := m.calls.Load(); calls != 0 || whois.Owners[0].Kind != report.OwnerUnknown {
		t.Errorf("%d calls, and the owners %v", calls, whois.Owners)
	}
	if got, want := report.RenderWorkloads(inv.Workloads()), report.RenderWorkloads(report.Workloads(h.Listing())); got != want {
		t.Errorf("got:\n%swant:\n%s", got, want)
	}
	if line := inv.Gaps.Line(); line != "incomplete for host2, host3, host4 (needs root)" {
		t.Errorf("the line is %q", line)
	}
}

func FuzzParseAddr(f *testing.F) {
	for _, seed := range []string{"10.0.0.1:80", "[::ffff:1.2.3.4]", "[fe80::1%eth0]:1", "db"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if a := ParseAddr(text); a.Is4In6() || a.Zone() != "" || (a.IsValid() && ParseAddr(a.String()) != a) {
			t.Errorf("%q gives %v", text, a)
		}
	})
}

// BenchmarkHundredSimulatedHosts measures the CPU time of `weft containers` for 100 hosts with 50 containers each. All
// hosts run in this process, and there is no network, no handshake and no Docker.
func BenchmarkHundredSimulatedHosts(b *testing.B) {
	m := newMesh(100)
	for _, h := range m.hosts {
		for i := range 50 {
			name := fmt.Sprintf("shop-web-%d-%d", h.number, i)
			h.has(fmt.Sprintf("%06x%06x", h.number, i), name, fmt.Sprintf("10.40.%d.%d", h.number, i+1), name)
		}
	}
	for b.Loop() {
		inv := m.hosts[0].complete(b, AllHosts)
		if text := report.RenderWorkloads(inv.Workloads()); len(inv.Gaps) > 0 || strings.Count(text, "\n") != 5001 {
			b.Fatal(inv.Gaps.Line())
		}
	}
}
