package router

import (
	"context"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"weft/internal/overload"
	"weft/internal/wait"
	"weft/ipam"
	"weft/mesh"
)

const (
	pauseFactor      = 8 // the pause after a reconciliation, as a multiple of the time that it took
	maxPause         = time.Second
	minPeersForPause = 16 // peers; with fewer, a reconciliation is cheap and a pause would only delay routes
	unpacedGrants    = 8  // how many reconciliations in a row may apply grants without a pause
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
	r.pauseUnless(ctx, overload.Reconcile.For(len(v.Plan.Peers)), r.mayRemoveAccess)
}

// pauseUnless waits for d, or until a trigger arrives and isUrgent reports true.
func (r *reconciler) pauseUnless(ctx context.Context, d time.Duration, isUrgent func() bool) {
	// Pause consumes the triggers that arrive while it waits, so one is put back.
	if overload.Pause(ctx, d, r.triggered, isUrgent) {
		wait.Signal(r.triggered)
	}
}

// grantPacer lets a long series of grants share reconciliations even in a small mesh. A host that joins gets a grant
// for each network, and each grant changes the firewall.
type grantPacer struct {
	lastLedger *ipam.Ledger
	unpaced    *rate.Limiter
}

func newGrantPacer() *grantPacer {
	return &grantPacer{unpaced: rate.NewLimiter(rate.Every(maxPause), unpacedGrants)}
}

// pauseAfter returns how long to pause after a reconciliation. v is its view, which may be nil.
func (p *grantPacer) pauseAfter(v *view, took time.Duration) time.Duration {
	// A larger mesh pauses after every reconciliation.
	if v == nil || v.Ledger == p.lastLedger || len(v.Plan.Peers) >= minPeersForPause {
		return 0
	}
	p.lastLedger = v.Ledger
	if p.unpaced.Allow() {
		return 0
	}
	return min(pauseFactor*took, maxPause)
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
