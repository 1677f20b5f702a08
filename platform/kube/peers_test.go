package kube

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"weft/api/report"
)

func TestFindPeers(t *testing.T) {
	setUp := func(t *testing.T) (*fakeCluster, *fakeRouter, *Agent) {
		c := newFakeCluster(2, 0)
		r := newFakeRouter("a", newToken())
		c.roster = Roster{"n1": {"a"}, "n2": {"b"}}
		return c, r, newAgent(t, "n1", c, r)
	}

	bubbleTest(t, "an isolated router follows a node that moves", func(t *testing.T) {
		c, r, a := setUp(t)
		r.report.Router.Targets = []report.Target{{Address: "operator:6783"}}
		for _, addr := range []string{"192.0.2.2", "198.51.100.2"} {
			c.nodes[1].Addrs = []netip.Addr{netip.MustParseAddr(addr)}
			err := runFor(t, a, 2*time.Minute)
			want := []report.Target{{Address: "operator:6783"}, {Address: addr + ":6783", State: "retrying"}}
			if got := r.report.Router.Targets; err != nil || !slices.Equal(got, want) {
				t.Errorf("got %v, want %v: %v", got, want, err)
			}
		}
	})

	bubbleTest(t, "a healthy cluster lists no Nodes", func(t *testing.T) {
		c, r, a := setUp(t)
		r.addPeer("b", "alive")
		if err := runFor(t, a, 5*time.Minute); err != nil || c.nodeLists > 0 {
			t.Errorf("listed the Nodes %d times, error %v; want no list", c.nodeLists, err)
		}
	})
}
