package mesh

import (
	"context"
	"sync"
	"time"

	"weft/internal/overload"
	"weft/internal/wait"
)

// memberlist probes one host at a time, so the survivors of a mass failure would detect one failed host every 3 s.
// When a host has failed and a survivor's own latest probes went unanswered, it therefore pings all hosts. If
// many are silent, it treats them as if gossip had declared them dead, until they answer or gossip catches up.
const (
	minMassFailure = 3   // fewer silent hosts are left to gossip
	maxRollCall    = 256 // hosts pinged at a time
	rollCallPings  = 3
	rollCallPause  = 3 * time.Second
	// rollCallTimeout ends a roll call after the last failure that gossip has confirmed. Hosts that are still silent
	// then are unreachable only from here.
	rollCallTimeout = 30 * time.Second
)

// massFailureDetector is the state of a roll call, in which this host pings all others. shared.mu guards it.
type massFailureDetector struct {
	running     bool
	hostFailed  bool            // a host has failed since startRollCall last ran
	silentNodes map[string]bool // by node name
}

// startRollCall starts a roll call if a mass failure is likely. It does not wait.
func (w *livenessWatch) startRollCall(ctx context.Context, wg *sync.WaitGroup) {
	ml := w.gossip.list.Load()
	// The score is positive for a few seconds after a failed probe. After a single failure, that is true of only the
	// one or two hosts that probed last, whatever the size of the mesh.
	likely := ml != nil && ml.GetHealthScore() > 0

	w.mu.Lock()
	defer w.mu.Unlock()
	due := w.massFailure.hostFailed
	w.massFailure.hostFailed = false
	// On an overloaded host, replies are late rather than lost, and more pings would make that worse.
	if due && likely && !w.massFailure.running && w.members.overloadDelayLocked(overload.Reply) <= suspectTimeout {
		w.massFailure.running = true
		w.counters.add("roll_calls")
		wg.Go(func() { w.runRollCall(ctx) })
	}
}

// runRollCall pings all hosts repeatedly, and keeps the set of silent nodes up to date for as long as gossip is behind.
func (w *livenessWatch) runRollCall(ctx context.Context) {
	// It takes several silent hosts to assume a mass failure. After that, the roll call continues until none is left.
	for minSilent := minMassFailure; ctx.Err() == nil; minSilent = 1 {
		silent := w.silentNodes()

		w.mu.Lock()
		if len(silent) < minSilent || time.Since(w.members.lastDeath) > rollCallTimeout {
			silent = nil
		}
		w.massFailure.silentNodes = silent
		w.mu.Unlock()

		wait.Signal(w.members.checkLiveness)
		// Pause after the last round too, which spaces out the roll calls.
		_ = wait.Sleep(ctx, rollCallPause+w.members.overloadDelay(overload.Failure))
		if silent == nil {
			break
		}
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.massFailure.running = false
}

// silentNodes checks up to maxRollCall of the nodes in gossip, and returns the names of those that neither have sent a
// packet through their tunnel lately nor answer a ping.
func (w *livenessWatch) silentNodes() map[string]bool {
	w.mu.Lock()
	all := make([]suspect, 0, len(w.members.gossipNodes))
	for name, n := range w.members.gossipNodes {
		all = append(all, suspect{n.id, name})
	}
	w.mu.Unlock()

	var (
		mu     sync.Mutex // guards silent
		silent = map[string]bool{}
		wg     sync.WaitGroup
	)
	for _, h := range all[:min(len(all), maxRollCall)] {
		wg.Go(func() {
			for range rollCallPings {
				// A recent packet in the tunnel is as good as a reply, and also catches a reply that came too late for
				// its ping.
				age, ok := w.opts.Tunnel.LastReceive(h.id)
				heard := ok && age < tunnelGrace
				if heard || w.gossip.ping(h.id, h.name) {
					return
				}
			}

			mu.Lock()
			defer mu.Unlock()
			silent[h.name] = true
		})
	}
	wg.Wait()
	return silent
}
