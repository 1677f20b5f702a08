package report

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func TestOutage(t *testing.T) {
	without := func(r *Report, container string) {
		r.DNS.Entries = slices.DeleteFunc(r.DNS.Entries, func(e DNSEntry) bool { return e.Container == container })
	}
	const hosts = "host3 is unreachable; 5(twin) is stopped"

	for name, tt := range map[string]struct {
		change func(*Report)
		want   string
	}{
		"another project has a db": {func(*Report) {}, hosts + "; db.blog_default has no replica"},
		"the only db":              {func(r *Report) { without(r, "c1") }, hosts + "; db has no replica"},
		"nothing is lost":          {func(r *Report) { without(r, "c5") }, hosts},
		"without DNS":              {func(r *Report) { r.DNS = nil }, hosts},
		"this host is refused": {func(r *Report) {
			r.Router.AddNotices(Notice{Code: NoticeRefusedByMember, Message: "evicted"})
		}, ""},
		"only stopped hosts, and nothing is lost": {func(r *Report) {
			without(r, "c5")
			r.Router.Peers[2].State = PeerLeft
		}, ""},
		"an unhealthy replica is left": {func(r *Report) {
			for i, e := range r.DNS.Entries {
				if e.Container == "c4" && e.Name == "web" {
					r.DNS.Entries[i].Name = "db"
				}
			}
		}, hosts},
	} {
		r := twoProjects()
		tt.change(&r)
		if got := Outage(r, LostServices(r)); got != tt.want {
			t.Errorf("%s: Outage() = %q, want %q", name, got, tt.want)
		}
		if got := RenderStatus(r); strings.Contains(got, "NoReplica") != strings.Contains(tt.want, "no replica") {
			t.Errorf("%s: the status disagrees with %q:\n%s", name, tt.want, got)
		}
	}

	if got := RenderStatus(twoProjects()); !strings.Contains(got, "(stopped)\n      NoReplica: db.blog_default\n") {
		t.Errorf("the status does not name the lost service after the hosts:\n%s", got)
	}
}

func TestDescribeUnhealthy(t *testing.T) {
	service := func(name, network string, states ...string) Service {
		s := Service{Name: name, Network: network, Subnet: netip.MustParsePrefix("10.32.0.0/12")}
		for _, state := range states {
			s.Replicas = append(s.Replicas, Replica{State: state})
		}
		return s
	}
	failing := service("web", "shop", ReplicaUnhealthy, ReplicaUnhealthy)

	for _, tt := range []struct {
		services []Service
		want     string
	}{
		{[]Service{failing}, "web has no healthy replica"},
		{[]Service{failing, service("web", "blog", ReplicaUnhealthy)}, "web has no healthy replica"},
		{[]Service{failing, service("web", "blog", ReplicaHealthy)}, "web.shop has no healthy replica"},
		{[]Service{service("db", "", ReplicaStopped, ReplicaUnhealthy), failing}, "db, web have no healthy replica"},
		{[]Service{service("web", "", ReplicaUnhealthy, ReplicaHealthy)}, ""},
		{[]Service{service("web", "", ReplicaUnhealthy, ReplicaUnknown)}, ""},
		{[]Service{service("web", "", ReplicaStopped, ReplicaUnreachable), service("idle", "")}, ""},
	} {
		if got := DescribeUnhealthy(tt.services); got != tt.want {
			t.Errorf("DescribeUnhealthy(%v) = %q, want %q", tt.services, got, tt.want)
		}
	}
}
