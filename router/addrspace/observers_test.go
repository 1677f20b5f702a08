package addrspace

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/api/report"
	"weft/dev/testenv"
)

// observer adds a host that runs workloads and never votes.
func (h *cluster) observer() *node {
	b := h.add(0)
	b.mu.Lock()
	// This is set before candidacyDelay has passed.
	b.opts.Init.Observer = true
	b.mu.Unlock()
	if err := b.work(); err != nil {
		h.t.Fatal(err)
	}
	return b
}

// used returns how much of a limit the mesh has used.
func (b *node) used(name string) int {
	limits := b.view().meshLimits()
	return limits[slices.IndexFunc(limits, func(l report.Limit) bool { return l.Name == name })].Used
}

// Observers vanish several at a time, and another one removes them, as Kubernetes nodes do. That uses up neither the
// hosts nor the voter changes. The first host is off, because no voter changes count while it is reachable.
//
//weft:stage long-simulations
func TestObserversDoNotWearOutMesh(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		const voters, atOnce = 3, 6
		h := newCluster(t)
		h.permanent(voters)
		if err := h.reset(h.live[0]); err != nil {
			t.Fatal(err)
		}
		stays := h.observer()
		replace := func() {
			var batch []*node
			for range atOnce {
				batch = append(batch, h.observer())
			}
			time.Sleep(2 * candidacyDelay)
			for _, b := range batch {
				h.vanish(b)
			}
			time.Sleep(2 * deadAfter)
			for _, b := range batch {
				// Each takeover but the last is decided, and then waits for the removal of the other hosts.
				_, _ = stays.RemovePeer(t.Context(), b.name, false)
			}
			h.age()
		}

		// After two rounds, the mesh awaits as many removed hosts as it ever will.
		replace()
		replace()
		hosts := stays.used(report.LimitHosts)
		changes := stays.used(report.LimitVoterChanges)

		replace()
		if got := stays.used(report.LimitHosts); got > hosts {
			t.Errorf("the mesh counts %d hosts, want at most the earlier %d", got, hosts)
		}
		if got := stays.used(report.LimitVoterChanges); got > changes {
			t.Errorf("the history of voters has %d entries, want at most the earlier %d", got, changes)
		}
	})
}
