package addrspace

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// restartedBesideUnseenHost returns a router that has just restarted, and has not seen the only other host since.
func restartedBesideUnseenHost(t *testing.T) (sp *testSpace, other *mesh.Host) {
	t.Helper()
	sp = newBootstrapHost(t).start()
	sp.seed(t)
	sp.grants(t, peer.ID{2}, "10.33.0.0/16")

	st := sp.cachedRing.Load().State
	st.Hosts = append(st.Hosts, mesh.Host{ID: peer.ID{2}, Record: mesh.Record{Nickname: "host2"}})
	slices.SortFunc(st.Hosts, func(a, b mesh.Host) int { return a.ID.Compare(b.ID) })
	sp.deadHosts(t)
	return sp, &st.Hosts[slices.IndexFunc(st.Hosts, func(h mesh.Host) bool { return !h.Self })]
}

// deadHosts counts the hosts that `weft rmpeer --dead` would remove. Like a reconciliation, it notes which are up.
func (sp *testSpace) deadHosts(t *testing.T) int {
	t.Helper()
	dead, err := sp.DeadHosts(0)
	if err != nil {
		t.Fatal(err)
	}
	return len(dead)
}

// checkDead checks the conditions under which a host is removed by the operator, by a vote, and automatically.
func (sp *testSpace) checkDead(t *testing.T, h *mesh.Host, want bool) {
	t.Helper()
	if got := sp.env(sp.cachedRing.Load()).Dead(ipam.HostID(h.ID)); got != want {
		t.Errorf("dead for a vote: %t, want %t", got, want)
	}
	if got := sp.presence.downFor(*h) >= deadAfter; got != want {
		t.Errorf("absent for long enough to expire: %t, want %t", got, want)
	}
	if got := sp.deadHosts(t) == 1; got != want {
		t.Errorf("listed as dead: %t, want %t", got, want)
	}
}

func TestHostWhoseTunnelAnswersIsNotDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sp, other := restartedBesideUnseenHost(t)
		other.RouterDown = true
		time.Sleep(time.Hour)

		sp.checkDead(t, other, false)
		for _, force := range []bool{false, true} {
			_, err := sp.RemovePeer(t.Context(), "host2", force)
			if err == nil || !strings.Contains(err.Error(), "is alive") {
				t.Errorf("a removal with force=%t returned %v, want it refused because the host is alive", force, err)
			}
		}
	})
}

func TestSilentHostIsDeadAfterAMinute(t *testing.T) {
	for name, answeredFor := range map[string]time.Duration{
		"silent since the restart":       0,
		"its tunnel answered for a time": time.Hour,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				sp, other := restartedBesideUnseenHost(t)
				if answeredFor > 0 {
					other.RouterDown = true
					sp.deadHosts(t)
					time.Sleep(answeredFor)
					other.RouterDown = false
					sp.deadHosts(t)
				}

				time.Sleep(time.Minute - time.Second)
				sp.checkDead(t, other, false)
				time.Sleep(time.Second)
				sp.checkDead(t, other, true)
			})
		})
	}
}
