// Package overload slows down background work while the process waits long for a CPU.
//
// On an overloaded host, replies are late although no peer has failed. Probing, redialing and reconciling at the
// usual rate would then add load and make more replies late, so a large mesh would never recover. Loops and
// timeouts whose cost grows with the mesh therefore add a [Delay] to their usual duration. Removing access and
// evicting a host are exempt.
package overload

import (
	"sync"
	"time"
)

const (
	// usualLag is the lag of a busy but healthy host. Only the excess counts.
	usualLag = 10 * time.Millisecond
	// maxSample limits one observation, so that a single long pause, as after SIGSTOP, counts for little.
	maxSample = 500 * time.Millisecond
	// The backoff is the excess lag for each of up to maxPeers peers, and at most maxBackoff.
	maxPeers   = 100
	maxBackoff = 15 * time.Second
)

// processLag is the lag of this process, which all of its goroutines share.
var processLag lagMeter

// Observe records how late a timer of this process has fired. Call it about twice a second.
func Observe(late time.Duration) { processLag.addSample(late) }

// Lag returns the moving average of how late this process's timers fire.
func Lag() time.Duration { return processLag.averageLag() }

// Backoff returns the unit of every [Delay] in a mesh with so many peers. It is zero on a healthy host, and
// negligible in a small mesh.
func Backoff(peers int) time.Duration { return backoff(Lag(), peers) }

func backoff(lag time.Duration, peers int) time.Duration {
	return min(max(0, lag-usualLag)*time.Duration(min(peers, maxPeers)), maxBackoff)
}

// lagMeter averages the lateness of a timer.
type lagMeter struct {
	mu  sync.Mutex // guards the fields below
	lag time.Duration
}

func (m *lagMeter) addSample(late time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	// This is an exponential moving average, in which each sample has a weight of 1/8.
	m.lag += (min(max(late, 0), maxSample) - m.lag) / 8
}

func (m *lagMeter) averageLag() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.lag
}
