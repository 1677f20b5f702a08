package overload

import (
	"context"
	"time"
)

// Delay is the time that one kind of work adds to its usual interval or timeout, as a multiple of [Backoff].
type Delay float64

// The delays of the router.
const (
	// Reconcile is the pause between two reconciliations. Removing access and evicting a host end it.
	Reconcile Delay = 1
	// Names is the pause in applying other hosts' DNS records. A host whose access rules depend on them has none.
	Names Delay = 0.5
	// TunnelPoll spaces out the readings of the WireGuard device.
	TunnelPoll Delay = 1
	// PathSearch postpones the search for another path to a peer that has fallen silent.
	PathSearch Delay = 1
	// FirstPathSearch postpones that search for a peer that has never answered.
	FirstPathSearch Delay = 2
	// Grow spaces out the requests for address space ahead of need.
	Grow Delay = 2
)

// The delays of the mesh.
const (
	// Reply is how late the reply to a single probe may be.
	Reply Delay = 1
	// Failure postpones the conclusion that a host has failed: the ping, the reply and the reading of the tunnel's
	// counters may each be late.
	Failure Delay = 3
	// RouterDown postpones the conclusion that only a host's tunnel answers. It must exceed Failure.
	RouterDown Delay = 4
	// LivenessUpdate is the pause between two rounds of conclusions. Evictions do not wait for it.
	LivenessUpdate Delay = 0.5
	// SuspectPing spaces out the pings to a host that gossip has declared dead.
	SuspectPing Delay = 0.5
	// Redial spaces out the attempts to reconnect to a host.
	Redial Delay = 4
	// Seek spaces out the requests for another host's member list.
	Seek Delay = 2
	// AntiEntropy spaces out the comparisons of oplogs, and Repair postpones the sync after a difference. A host
	// whose access rules depend on the oplogs has neither delay.
	AntiEntropy Delay = 2
	Repair      Delay = 0.5
)

// For returns the delay in a mesh with so many peers. It is zero on a healthy host.
func (d Delay) For(peers int) time.Duration {
	return time.Duration(float64(d) * float64(Backoff(peers)))
}

// Pause waits for d, until ctx is done, or until urgent reports work that must not wait. It calls urgent after each
// signal on requests, and reports whether it has consumed one.
func Pause(ctx context.Context, d time.Duration, requests <-chan struct{}, urgent func() bool) (requested bool) {
	if d <= 0 {
		return false
	}

	timer := time.NewTimer(d)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return requested
		case <-timer.C:
			return requested
		case <-requests:
			requested = true
			if urgent() {
				return true
			}
		}
	}
}
