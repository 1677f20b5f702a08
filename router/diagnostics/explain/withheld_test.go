package explain

import (
	"context"
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/api/report"
	"weft/dns"
	"weft/mesh"
	"weft/peer"
	"weft/router/attach"
)

// web is on the networks shop, which is its project's, and blog. The other project's db is on blog.
func TestDoctorAgreesWithDNS(t *testing.T) {
	const note = "the source cannot resolve db: its Compose project has that name on its own network"
	ownDB := onNetwork("db", "10.32.1.3")
	stopped := []report.Service{{Name: "db", Network: "shop", Subnet: prefix("10.32.1.0/24"), Replicas: []report.Replica{
		{Nickname: "host2", Address: ownDB.Addr, State: report.ReplicaStopped},
	}}}
	stoppedThere := slices.Clone(stopped)
	stoppedThere[0].Subnet = prefix("10.33.0.0/24")

	for _, c := range []struct {
		name, source, target string
		records              []dns.Record
		listed               []report.Service
		want, not            []string
	}{
		{"running", "web", "db.weft.local:80", []dns.Record{ownDB}, nil,
			[]string{"(10.32.1.3) port 80 is allowed"}, []string{"10.32.2.3", "cannot resolve"}},
		{"stopped", "web", "db:80", nil, stopped,
			[]string{"fails: db is stopped on host2", note, "connect to db.blog"}, []string{"allowed"}},
		{"stopped, for a source on another host", "10.33.0.9", "db:80", nil, stoppedThere,
			[]string{"fails: db is stopped on host2"}, []string{"allowed"}},
		{"just removed", "web", "db:80", nil, nil, []string{"only other projects run a db", note}, []string{"allowed"}},
		{"qualified", "web", "db.blog:80", nil, stopped, []string{"(10.32.2.3) port 80 is allowed"}, []string{"cannot resolve"}},
		{"another network", "web", "far.weft.local:80", nil, nil,
			[]string{"cannot resolve far.weft.local: it is not on the network weft", "connect it to weft"}, nil},
	} {
		w := newWorld(t)
		w.in.Local = []attach.Workload{{Key: "web", Running: true, Addrs: []netip.Prefix{prefix("10.32.1.2/24"), prefix("10.32.2.2/24")}}}
		w.run("blog-db", "10.32.2.3/24", attach.AccessOpen, "")
		w.run("shop-db", "10.32.1.3/24", attach.AccessOpen, "")
		second := onNetwork("web", "10.32.2.2")
		second.ContainerID = "10.32.1.2"
		w.add(t, onNetwork("web", "10.32.1.2"), second, onNetwork("db", "10.32.2.3"), named("far", "10.33.0.1", there))
		w.add(t, c.records...)
		w.reconcile()

		blogDB := []netip.Addr{addr("10.32.2.3")}
		w.opts.Listed = func(string) []report.Service { return c.listed }
		w.opts.Withheld = func(_ netip.Addr, name string) ([]netip.Addr, bool) {
			if name == "db" || name == "db.weft.local" {
				return []netip.Addr{addr("10.32.2.3")}, true
			}
			return nil, true
		}
		if c.source != "web" {
			w.state.Gossip.Hosts[1].Liveness = mesh.Alive
			w.opts.Call = func(context.Context, peer.ID, string, []byte) ([]byte, error) {
				return json.Marshal(assessment{Sources: make([]sourceDetails, 1), Allowed: []string{""}, Withheld: blogDB})
			}
		}

		results, err := w.explain(t.Context(), c.source, c.target)
		got := ""
		if err != nil {
			got = err.Error()
		}
		for _, r := range results {
			got += r.Text + "; " + r.Try + "\n"
		}
		for _, part := range c.want {
			if !strings.Contains(got, part) {
				t.Errorf("%s: %q lacks %q", c.name, got, part)
			}
		}
		for _, part := range c.not {
			if strings.Contains(got, part) {
				t.Errorf("%s: %q has %q", c.name, got, part)
			}
		}
	}
}
