package router

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/overloadtest"
	"weft/dns"
	"weft/dns/directory"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
	"weft/router/access"
	"weft/router/attach"
	"weft/router/payload"
	"weft/router/plan"
	"weft/router/tunnel"
)

func TestRemovingAccessEndsTheBackoff(t *testing.T) {
	r := newRouter(t)
	overloadtest.Saturate(t)
	r.view.Store(&view{State: r.mesh.State(), Plan: plan.Plan{Peers: make([]tunnel.Peer, 50)}})
	current, _ := r.names.Table()
	api := dns.Record{Name: "api.weft.local.", Addr: netip.MustParseAddr("10.33.0.1"), Host: peer.ID{2}.String()}
	withAPI := dns.NewTable("weft.local.", nil, []dns.Record{api})
	publisher := map[peer.ID][]payload.Role{{2}: {{Kind: payload.RolePublisher, Addr: api.Addr}}}
	const backoff = 15 * time.Second

	for _, tt := range []struct {
		name, rules string
		applied     access.Observed // what the last reconciliation saw; since then, the name and the role have gone
		want        time.Duration
	}{
		{"nothing has changed", "api:80", access.Observed{Names: directory.Directory{Table: current}}, backoff},
		{"another name has gone", "web:80", access.Observed{Names: directory.Directory{Table: withAPI}}, backoff},
		{"an admitted name has gone", "api:80", access.Observed{Names: directory.Directory{Table: withAPI}}, 0},
		{"a publisher has gone", "published:80", access.Observed{Names: directory.Directory{Table: current}, Roles: publisher}, 0},
	} {
		tt.applied.Self, tt.applied.Domain = r.identity.ID(), r.opts.Domain
		r.guard.Adopt(access.MakePlan(access.Inputs{
			Observed: tt.applied,
			Local: []attach.Workload{{
				Key:     "db",
				Addrs:   []netip.Prefix{pfx("10.32.0.1/12")},
				Running: true,
				Access:  attach.Access{From: attach.AccessLabel, Rules: tt.rules},
			}},
		}))
		if !r.reconciler.EnforcesRules() {
			t.Fatalf("%s: the names loop would back off", tt.name)
		}

		synctest.Test(t, func(t *testing.T) {
			r.reconciler.triggered = make(chan struct{}, 1)
			// The channel belongs to this bubble.
			defer func() { r.reconciler.triggered = nil }()
			r.RequestReconcile()
			began := time.Now()
			r.reconciler.pauseAfter(t.Context(), 0)
			if took := time.Since(began); took != tt.want || len(r.reconciler.triggered) != 1 {
				t.Errorf("%s: paused for %v, want %v; %d passes are pending", tt.name, took, tt.want, len(r.reconciler.triggered))
			}
		})
	}
}

func TestOnlyALongSeriesOfGrantsIsPaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const took = 10 * time.Millisecond
		pacer := newGrantPacer()
		check := func(what string, v *view, want time.Duration) {
			t.Helper()
			if got := pacer.pauseAfter(v, took); got != want {
				t.Errorf("%s: paused for %v, want %v", what, got, want)
			}
		}
		granted := func() *view { return &view{Ledger: new(ipam.Ledger)} }

		check("before the first view", nil, 0)
		for range unpacedGrants {
			check("the first grants", granted(), 0)
		}
		last := granted()
		check("a further grant", last, pauseFactor*took)
		check("another change", last, 0)

		time.Sleep(maxPause)
		check("a grant after the series", granted(), 0)
	})
}

func TestNewlyEvicted(t *testing.T) {
	state := func(l mesh.Liveness) *mesh.State {
		return &mesh.State{Hosts: []mesh.Host{{ID: peer.ID{2}, Liveness: l}}}
	}

	for _, c := range []struct {
		before, now mesh.Liveness
		want        bool
	}{
		{mesh.Alive, mesh.Evicted, true},
		{mesh.Failed, mesh.Evicted, true},
		{mesh.Evicted, mesh.Evicted, false},
		{mesh.Alive, mesh.Failed, false},
	} {
		if got := newlyEvicted(state(c.before), state(c.now)); got != c.want {
			t.Errorf("from %v to %v: got %v", c.before, c.now, got)
		}
	}
}
