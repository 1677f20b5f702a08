package mesh

import (
	"context"
	"sync"
	"time"

	"weft/internal/overload"
	"weft/internal/wait"
	"weft/peer"
)

// Gossip sometimes declares a healthy host dead: several times an hour with 50 hosts and 20% loss. A silent
// tunnel proves little, since many pairs of hosts exchange no traffic. So before marking a host failed, this
// host pings it several times through the tunnel. Any reply counts, as seen by LastReceive.
const (
	suspectPings        = 8
	suspectPingInterval = 200 * time.Millisecond
	suspectTimeout      = suspectPings * suspectPingInterval
	maxSuspects         = 64 // concurrently pinged hosts; further suspects are judged by tunnel activity alone
)

// extraReplyTime returns how much longer than suspectTimeout to wait for the replies of a distant host.
func extraReplyTime(rtt time.Duration) time.Duration {
	return max(0, 2*min(rtt, maxRTT)-suspectTimeout)
}

// suspect is a host that gossip calls dead but that still counts as alive.
type suspect struct {
	id   peer.ID
	name string // of its node in gossip
}

// pingSuspect sends a round of pings to a host, and then has its liveness updated. Each ping runs as part of pings.
func (w *livenessWatch) pingSuspect(ctx context.Context, pings *sync.WaitGroup, suspected suspect) {
	count, interval := suspectPings, suspectPingInterval
	// On an overloaded host, replies are late rather than lost.
	if w.members.overloadDelay(overload.Reply) > suspectTimeout {
		count, interval = 2, w.members.overloadDelay(overload.SuspectPing)
	}

	for range count {
		// The result is ignored, because a reply shows up as activity of the tunnel, even if it is late.
		pings.Go(func() { w.gossip.ping(suspected.id, suspected.name) })
		if wait.Sleep(ctx, interval) != nil {
			return
		}
	}

	// The update is due now.
	wait.Signal(w.members.checkLiveness)
}
