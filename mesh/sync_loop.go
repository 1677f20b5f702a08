package mesh

import (
	"context"
	"maps"
	"math/rand/v2"
	"sync"
	"time"

	"weft/internal/overload"
	"weft/internal/wait"
	"weft/mesh/oplog"
	"weft/peer"
)

// genesisFanout is the number of live hosts that are notified immediately of a newly learned Genesis.
const genesisFanout = 8

// rootMismatch is a peer's root hash that differed from this host's on arrival.
type rootMismatch struct {
	peer peer.ID
	root [32]byte
}

// handlePeerRoot has syncLoop schedule a sync if another host's root differs from this host's.
func (s *syncer) handlePeerRoot(from peer.ID, root [32]byte) {
	if root == s.logs.rootHash() {
		s.logs.confirmOwnLog(from, oplog.Holdings{SameRoot: true})
		return
	}
	select {
	case s.mismatches <- rootMismatch{from, root}:
	default: // enough other hosts differ, too
	}
}

// syncLoop repairs what gossip has lost. About once a second, it sends the root, a hash over all oplogs, to a random
// live host. It syncs with the hosts whose root differs.
//
// It also spreads the Genesis, the identity of the mesh, among hosts that were launched before the mesh existed. A host
// learns it from the hello of any sync.
func (s *syncer) syncLoop(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()

	var genesisSoughtAt time.Time // when a sync was last started to learn which mesh this is
	var lastRoot [32]byte
	var rootChangedAt time.Time
	tick := time.NewTimer(rootInterval)
	defer tick.Stop()

	for {
		select {
		case <-ctx.Done():
			return
		case <-s.members.genesisLearned:
			// This host has just learned the Genesis, so pass it on to others that may be waiting for it.
			ids := s.members.randomLiveHosts(genesisFanout)
			wg.Go(func() {
				for _, id := range ids {
					s.trySync(ctx, id)
				}
			})
		case mismatch := <-s.mismatches:
			s.scheduleRepair(ctx, &wg, mismatch)
		case <-tick.C:
			// The jitter keeps the hosts from sending in step.
			delay := rootInterval*3/4 + rand.N(rootInterval/2) + s.overloadDelay(overload.AntiEntropy)
			tick.Reset(wait.OffPeak(delay))

			root := s.logs.rootHash()
			if root != lastRoot {
				lastRoot, rootChangedAt = root, time.Now()
			}

			// A root that has not changed for a while is sent less often.
			if time.Since(rootChangedAt) < rootIdleAfter || rand.N(idleRootTicks) == 0 {
				s.gossip.sendTo(s.members.randomLiveHosts(1), rootDatagram(root))
			}

			// A host without a Genesis needs a sync even if all roots are equal. The mismatch below forces one, because
			// its zero root equals no real one.
			if time.Since(genesisSoughtAt) >= redialInterval && !s.members.isFounded() {
				genesisSoughtAt = time.Now()
				for _, id := range s.members.randomLiveHosts(1) {
					s.scheduleRepair(ctx, &wg, rootMismatch{peer: id})
				}
			}
		}
	}
}

// overloadDelay returns the time by which an overloaded host postpones anti-entropy. It is zero while Options.Urgent
// needs other hosts' entries promptly.
func (s *syncer) overloadDelay(d overload.Delay) time.Duration {
	if s.opts.Urgent() {
		return 0
	}
	return s.members.overloadDelay(d)
}

// scheduleRepair starts a sync in the background with a peer whose root, the hash of all its oplogs, differs from this
// host's. It does nothing if too many repairs are running, or if this peer is in a sync or has just had a repair. The
// peer's next root then brings another chance.
func (s *syncer) scheduleRepair(ctx context.Context, wg *sync.WaitGroup, mismatch rootMismatch) {
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()

	// Once the expired times are gone, a peer is in nextRepairAt only during its repair and for syncGap afterwards.
	maps.DeleteFunc(s.nextRepairAt, func(_ peer.ID, t time.Time) bool { return t.Before(now) })
	if s.activeRepairs >= maxSyncs || !s.nextRepairAt[mismatch.peer].IsZero() || s.schedule.isSyncing(mismatch.peer) {
		return
	}

	s.activeRepairs++
	// This time only has to outlast the sync. The goroutine replaces it when it ends.
	s.nextRepairAt[mismatch.peer] = now.Add(2 * syncTimeout)
	wg.Go(func() {
		// Entries may still be in flight, so wait a moment, and sync only if the roots still differ.
		if wait.Sleep(ctx, rootSettle+s.overloadDelay(overload.Repair)) == nil && s.logs.rootHash() != mismatch.root {
			s.trySync(ctx, mismatch.peer)
		}

		s.mu.Lock()
		defer s.mu.Unlock()
		s.activeRepairs--
		s.nextRepairAt[mismatch.peer] = time.Now().Add(syncGap)
	})
}
