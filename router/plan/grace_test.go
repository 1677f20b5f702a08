package plan

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"weft/router/attach"
)

func TestGrace(t *testing.T) {
	addr := pfx("10.32.0.1/12")
	type step struct {
		at    int    // seconds since the router's start
		state string // of the address
	}

	for name, c := range map[string]struct {
		steps []step
		end   int // of the last period
	}{
		"long run":            {[]step{{0, "free"}, {1, "running"}, {100, "stopped"}}, 130},
		"short run":           {[]step{{0, "free"}, {1, "running"}, {11, "stopped"}}, 26},
		"crash loop":          {[]step{{0, "running"}, {50, "stopped"}, {51, "running"}, {52, "stopped"}}, 58},
		"older than router":   {[]step{{0, "running"}, {1, "stopped"}}, 31},
		"stopped at boot":     {[]step{{0, "stopped"}, {10, "stopped"}}, 30},
		"about to start":      {[]step{{0, "free"}, {100, "stopped"}}, 130},
		"removed":             {[]step{{0, "running"}, {50, "stopped"}, {60, "held"}}, 80},
		"used by successor":   {[]step{{0, "stopped"}, {40, "both"}, {100, "stopped"}}, 130},
		"allocated once more": {[]step{{0, "held"}, {40, "free"}, {50, "stopped"}}, 80},
	} {
		t.Run(name, func(t *testing.T) {
			var grace Grace
			at := func(second int) time.Time { return time.Unix(int64(1e9+second), 0) }
			isOver := func(second int, state string) bool {
				running := attach.Workload{Running: true, Addrs: []netip.Prefix{addr}}
				stopped := attach.Workload{Addrs: running.Addrs}
				local := map[string][]attach.Workload{"running": {running}, "stopped": {stopped}, "both": {stopped, running}}
				held := map[string][]netip.Addr{"held": {addr.Addr()}}

				var over map[netip.Addr]bool
				grace, over = grace.Advance(at(second), local[state], held[state])
				return over[addr.Addr()]
			}

			for _, s := range c.steps {
				if isOver(s.at, s.state) {
					t.Errorf("the address is rejected at %v", s)
				}
			}
			if !grace.NextEnd.Equal(at(c.end)) {
				t.Errorf("the period ends after %v, want %d s", grace.NextEnd.Sub(at(0)), c.end)
			}

			last := c.steps[len(c.steps)-1].state
			if isOver(c.end-1, last) || !isOver(c.end, last) || !isOver(c.end+1000, last) || !grace.NextEnd.IsZero() {
				t.Errorf("the address is not rejected from %d s on", c.end)
			}
		})
	}
}

func TestPlanRejectsAfterGrace(t *testing.T) {
	for rules, want := range map[string]string{
		"":                           "[172.31.0.0/24]",
		"0.0.0.0/0:80":               "[172.31.0.0/24]",
		"172.31.0.8/30,10.32.0.0/12": "[172.31.0.8/30]",
		"172.31.0.8/30,:::":          "[]",
	} {
		outside, recent, held := pfx("172.31.0.1/24"), pfx("10.32.0.1/12"), pfx("10.32.0.9/12").Addr()
		plan := planOf(2, func(in *Inputs) {
			in.Local = []attach.Workload{{Key: "a", Addrs: []netip.Prefix{recent, outside}}}
			if rules != "" {
				in.Local[0].Access = attach.Access{From: attach.AccessLabel, Rules: rules}
			}
			in.RecentlyReleased = []netip.Addr{held}
			in.GraceOver = map[netip.Addr]bool{outside.Addr(): true, held: true}
		})

		got := fmt.Sprint(plan.Host.InactiveAddrs, plan.Host.OwnedPrefixes, plan.Host.Stopped)
		if want = "[10.32.0.1] [10.32.0.0/13 172.31.0.1/32] map[172.31.0.1:" + want + "]"; got != want {
			t.Errorf("with the rules %q, the dropped, owned and stopped addresses are %s, want %s", rules, got, want)
		}
	}
}
