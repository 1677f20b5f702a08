package mesh

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

const (
	maxStopSyncs = 8 // the most live hosts that AnnounceStop syncs with, in addition to its broadcast
	leaveTimeout = 3 * time.Second
)

// AnnounceStop announces that this host is stopping, so that peers mark it Stopped immediately instead of Failed a few
// seconds later. Call it while Run is active.
//
// It syncs with a few live peers, and waits until all those syncs have ended. They are aborted when ctx is cancelled,
// or after 3 s plus some round trips. It succeeds if at least one peer has confirmed, or if there is no live peer.
func (m *Mesh) AnnounceStop(ctx context.Context) error {
	m.mu.Lock()
	m.leaving = true
	m.mu.Unlock()
	// With leaving set, the rewritten record announces the stop.
	if err := m.writer.changeRecord(func(*Record) {}); err != nil {
		return fmt.Errorf("announce shutdown: %w", err)
	}

	ml := m.gossip.list.Load()
	if ml == nil {
		return nil
	}

	// Gossip may lose the record, so also deliver it in syncs. One confirmation counts as success, so the nearest host
	// sets the timeout.
	ids := m.members.randomLiveHosts(maxStopSyncs)
	nearest := maxRTT
	for _, id := range ids {
		nearest = min(nearest, m.RTT(id))
	}
	ctx, cancel := context.WithTimeout(ctx, scaleTimeout(leaveTimeout, nearest))
	defer cancel()

	var wg sync.WaitGroup
	errs := make([]error, len(ids))
	for i, id := range ids {
		wg.Go(func() { errs[i] = m.syncer.syncWith(ctx, id) })
	}
	wg.Go(func() {
		// memberlist panics if it leaves after its shutdown, so check under the lock that it still runs.
		m.gossip.stopMu.Lock()
		defer m.gossip.stopMu.Unlock()
		if len(ids) > 0 && m.gossip.list.Load() != nil {
			// Leave cannot be cancelled, so its own timeout is well below that of the syncs.
			_ = ml.Leave(leaveTimeout / 3)
		}
	})
	wg.Wait()

	if len(ids) > 0 && !slices.Contains(errs, nil) {
		return fmt.Errorf("announce shutdown: none of %d hosts confirmed: %w", len(ids), errs[0])
	}
	return nil
}
