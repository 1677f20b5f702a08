package router

import (
	"context"
	"slices"
	"time"

	"weft/internal/overload"
	"weft/internal/wait"
	"weft/mesh"
)

const (
	pauseFactor      = 8 // the pause after a reconciliation, as a multiple of the time that it took
	maxPause         = time.Second
	minPeersForPause = 16 // peers; with fewer, a reconciliation is cheap and a pause would only delay routes
)

// pauseAfter waits in proportion to the time that a reconciliation took. Changes that arrive meanwhile share the next
// one, so a busy host falls no further behind. An overloaded host waits longer still, unless a change may remove
// access.
func (r *reconciler) pauseAfter(ctx context.Context, took time.Duration) {
	v := r.view.Load()
	if v == nil || len(v.Plan.Peers) < minPeersForPause {
		return
	}
	_ = wait.Sleep(ctx, min(pauseFactor*took, maxPause))
	// Pause consumes the triggers that arrive while it waits, so one is put back.
	if overload.Pause(ctx, overload.Reconcile.For(len(v.Plan.Peers)), r.triggered, r.mayRemoveAccess) {
		r.trigger()
	}
}

// mayRemoveAccess reports whether the next reconciliation would evict a host or change what an access rule admits.
func (r *reconciler) mayRemoveAccess() bool {
	return r.guard.Outdated() || newlyEvicted(r.view.Load().State, r.mesh.State())
}

// newlyEvicted reports whether a host is evicted now that was not before.
func newlyEvicted(before, now *mesh.State) bool {
	return slices.ContainsFunc(now.Hosts, func(h mesh.Host) bool {
		was, known := before.Host(h.ID)
		return h.Liveness == mesh.Evicted && known && was.Liveness != mesh.Evicted
	})
}
