package router

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"weft/api"
	"weft/api/report"
	"weft/api/routerclient"
	"weft/mesh"
)

const (
	// promotionSyncTimeout is how long a promotion waits for the other hosts to confirm it. Gossip reaches the rest.
	promotionSyncTimeout = 5 * time.Second
	// maxPromotionSyncs limits the concurrent syncs of a promotion, because the mesh runs only a few at a time.
	maxPromotionSyncs = 4
)

func (h *handlers) postPromote(ctx context.Context, req routerclient.PromoteRequest) (any, error) {
	if len(req.Containers) == 0 {
		return nil, api.BadRequest("", "name at least one container")
	}

	var isLive func(mesh.Host, string) bool
	if !req.Force {
		isLive = liveIn(h.names.Report())
	}
	services, err := h.copies.Promote(ctx, req.Containers, isLive)
	if err != nil {
		return nil, err
	}

	// A sync proves nothing unless the oplog has the promotion.
	reconcileErr := h.reconciler.Reconcile(ctx)
	members, _ := h.reconciler.Members()
	if h.copies.IsPublished(h.mesh.State()) {
		members = h.syncAll(ctx, members)
	}

	out := routerclient.Promoted{Services: services, Unaware: []string{}, Warnings: applyWarnings(reconcileErr)}
	for _, m := range members {
		out.Unaware = append(out.Unaware, m.Record.Nickname)
	}
	slices.Sort(out.Unaware)
	return out, nil
}

// liveIn returns a function that reports whether another host's container runs and is reachable, as its DNS records
// show. With --no-dns, names is nil, and every container of a reachable host may run.
func liveIn(names *report.DNS) func(mesh.Host, string) bool {
	return func(host mesh.Host, container string) bool {
		if names == nil {
			return host.Liveness == mesh.Alive
		}
		return slices.ContainsFunc(names.Entries, func(e report.DNSEntry) bool {
			return !e.Hidden && report.ShortContainer(e.Container) == container && e.Peer == host.ID.String()
		})
	}
}

// syncAll sends this host's oplog to the reachable hosts, and returns those that have not confirmed it.
func (h *handlers) syncAll(ctx context.Context, hosts []mesh.Host) (unconfirmed []mesh.Host) {
	confirmed := make([]bool, len(hosts))
	deadline := time.Now().Add(promotionSyncTimeout)
	var group errgroup.Group
	group.SetLimit(maxPromotionSyncs)
	for i, host := range hosts {
		if host.Liveness != mesh.Alive || time.Now().After(deadline) {
			continue
		}
		group.Go(func() error {
			syncCtx, cancel := h.mesh.WithTimeout(ctx, promotionSyncTimeout, host.ID)
			defer cancel()
			confirmed[i] = h.mesh.Sync(syncCtx, host.ID) == nil
			return nil
		})
	}
	// The goroutines return no errors.
	_ = group.Wait()

	for i, host := range hosts {
		if !confirmed[i] {
			unconfirmed = append(unconfirmed, host)
		}
	}
	return unconfirmed
}
