package kube

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/api"
	"weft/api/routerclient"
	"weft/router/addrspace"
)

// The agent runs on n1 as peer b. The Nodes are n1 to n3, so n9 has been deleted. Peers c and d are alive.
func TestReclaim(t *testing.T) {
	for _, tc := range []struct {
		name    string
		roster  Roster
		peers   map[string]string // states
		removed []string
		left    Roster // what remains of roster; nil: all of it
		event   string
	}{
		{
			name:    "deleted and failed",
			roster:  Roster{"n9": {"x"}},
			peers:   map[string]string{"x": "failed"},
			removed: []string{"x"},
			left:    Roster{},
		},
		{name: "deleted but alive", roster: Roster{"n9": {"x"}}, peers: map[string]string{"x": "alive"}},
		{name: "deleted and only just missed", roster: Roster{"n9": {"x"}}, peers: map[string]string{"x": "unseen"}},
		{name: "deleted and stopped", roster: Roster{"n9": {"x"}}, peers: map[string]string{"x": "left"}},
		{name: "failed but not deleted", roster: Roster{"n3": {"x"}}, peers: map[string]string{"x": "failed"}},
		{name: "renamed and failed", roster: Roster{"n9": {"x"}, "n3": {"x"}}, peers: map[string]string{"x": "failed"}},
		{
			name:   "a failed host that never was a node",
			roster: Roster{"n3": {"y"}},
			peers:  map[string]string{"x": "failed", "y": "failed"},
		},
		{
			name:    "reinstalled",
			roster:  Roster{"n3": {"x", "y"}},
			peers:   map[string]string{"x": "failed", "y": "alive"},
			removed: []string{"x"},
			left:    Roster{"n3": {"y"}},
		},
		{name: "deleted after a reset", roster: Roster{"n9": {"x"}}, left: Roster{}},
		{
			name:   "another node is responsible",
			roster: Roster{"n9": {"x"}, "n3": {"a"}},
			peers:  map[string]string{"x": "failed", "a": "alive"},
		},
		{
			name:    "the lowest ID is that of a former node that is still in the mesh",
			roster:  Roster{"n9": {"x"}, "n8": {"a"}},
			peers:   map[string]string{"x": "failed", "a": "alive"},
			removed: []string{"x"},
			left:    Roster{"n8": {"a"}},
		},
		{
			name:   "no quorum",
			roster: Roster{"n9": {"x"}},
			peers:  map[string]string{"x": "failed", "y": "failed", "z": "failed"},
			event:  "weft rmpeer --force x",
		},
	} {
		bubbleTest(t, tc.name, func(t *testing.T) {
			cluster := newFakeCluster(3, 0)
			router := newFakeRouter("b", newToken())
			router.addPeer("c", "alive")
			router.addPeer("d", "alive")
			for id, state := range tc.peers {
				router.addPeer(id, state)
			}
			cluster.roster = Roster{"n2": {"c"}}
			maps.Copy(cluster.roster, tc.roster)

			if err := runFor(t, newAgent(t, "n1", cluster, router), 10*time.Minute); err != nil {
				t.Fatal(err)
			}
			if !slices.Equal(router.removed, tc.removed) {
				t.Errorf("removed %v, want %v", router.removed, tc.removed)
			}
			want := Roster{"n1": {"b"}, "n2": {"c"}}
			maps.Copy(want, tc.left)
			if tc.left == nil {
				maps.Copy(want, tc.roster)
			}
			if !maps.EqualFunc(cluster.roster, want, slices.Equal) {
				t.Errorf("the roster is %v, want %v", cluster.roster, want)
			}
			if len(cluster.events) != min(len(tc.event), 1) || !strings.Contains(strings.Join(cluster.events, ""), tc.event) {
				t.Errorf("the events are %q, want %q once", cluster.events, tc.event)
			}
		})
	}
}

// While a node is down, the agents of a large cluster must not all list its Nodes at every reconciliation.
func TestDeferringAgentRarelyListsNodes(t *testing.T) {
	bubbleTest(t, "ten nodes are ahead", func(t *testing.T) {
		cluster := newFakeCluster(12, 0)
		router := newFakeRouter("b", newToken())
		router.addPeer("x", "failed")
		cluster.roster = Roster{"n12": {"x"}}
		for i := 2; i <= 11; i++ {
			id := fmt.Sprint("a", i)
			router.addPeer(id, "alive")
			cluster.roster[fmt.Sprint("n", i)] = []string{id}
		}

		if err := runFor(t, newAgent(t, "n1", cluster, router), time.Hour); err != nil {
			t.Fatal(err)
		}
		if cluster.nodeLists > 5 {
			t.Errorf("the agent listed the Nodes %d times in an hour, want at most 5", cluster.nodeLists)
		}
	})
}

// youngRouter has missed the failed hosts since it started, which was before the voters noticed the failure.
type youngRouter struct {
	*fakeRouter

	started time.Time
	noticed time.Time
}

func (r youngRouter) DeadPeers(ctx context.Context, olderThan time.Duration) ([]routerclient.DeadPeer, error) {
	if time.Since(r.started) < olderThan {
		return nil, nil
	}
	return r.fakeRouter.DeadPeers(ctx, olderThan)
}

func (r youngRouter) RemovePeer(ctx context.Context, id string, force bool) (routerclient.RemovedPeer, error) {
	if absence := time.Since(r.noticed); absence < time.Minute {
		return routerclient.RemovedPeer{}, &api.Error{Msg: fmt.Sprintf("%s was seen here %v ago", id, absence)}
	}
	return r.fakeRouter.RemovePeer(ctx, id, force)
}

// A node's replacement reclaims its addresses within two minutes, and without a warning.
func TestReclaimWaitsForVoters(t *testing.T) {
	for _, lag := range []time.Duration{0, time.Second, 15 * time.Second} {
		bubbleTest(t, lag.String(), func(t *testing.T) {
			cluster := newFakeCluster(2, 0)
			cluster.roster = Roster{"n2": {"c"}, "n9": {"x"}}
			router := newFakeRouter("b", newToken())
			router.addPeer("c", "alive")
			router.addPeer("x", "failed")
			agent := newAgent(t, "n1", cluster, router)
			agent.opts.Router = youngRouter{fakeRouter: router, started: time.Now(), noticed: time.Now().Add(lag)}

			if err := runFor(t, agent, 2*time.Minute); err != nil {
				t.Fatal(err)
			}

			if !slices.Equal(router.removed, []string{"x"}) {
				t.Errorf("removed %v, want x", router.removed)
			}
			if len(cluster.events) > 0 {
				t.Errorf("the events are %q, want none", cluster.events)
			}
		})
	}
}

// The other voters can notice a failure later than this router: memberlist takes up to 13 s without a confirmation.
func TestReclaimAfterExceedsMinAbsence(t *testing.T) {
	if least := addrspace.MinAbsence + 13*time.Second; reclaimAfter < least {
		t.Errorf("reclaimAfter = %v, but the voters may refuse a removal for %v", reclaimAfter, least)
	}
}
