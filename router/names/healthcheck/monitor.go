package healthcheck

import (
	"context"
	"maps"
	"sync"
	"time"

	"weft/internal/wait"
)

const (
	// MaxTargets is the number of targets that callers may give a Monitor. If all of them time out, a round of
	// probes takes MaxTargets / maxConcurrent * timeout.
	MaxTargets    = 256
	maxConcurrent = 64
	probeInterval = 2 * time.Second
	maxFailures   = 3 // consecutive failures that make a target unhealthy; one success makes it healthy
)

// Status is a target's check and its result.
type Status struct {
	Check               Check
	Healthy             bool
	Reason              string // why the last probe failed; empty if it passed, or before the first one
	consecutiveFailures int
}

// afterProbe returns the status after a probe that failed for a reason, or passed if that is empty.
func (s Status) afterProbe(reason string) Status {
	if reason == "" {
		return Status{Check: s.Check, Healthy: true}
	}
	s.Reason, s.consecutiveFailures = reason, min(s.consecutiveFailures+1, maxFailures)
	s.Healthy = s.Healthy && s.consecutiveFailures < maxFailures
	return s
}

// Monitor probes targets periodically. It is safe for concurrent use.
type Monitor struct {
	onChange   func(Target, Status)
	probe      func(Check, context.Context, Target, time.Duration) string
	probeSlots chan struct{} // one for each running probe

	mu      sync.Mutex // guards targets
	targets map[Target]Status
}

// NewMonitor returns a monitor without targets. It calls changed, without holding a lock and possibly concurrently,
// when a probe changes a target's result.
func NewMonitor(changed func(Target, Status)) *Monitor {
	return &Monitor{
		onChange:   changed,
		probe:      Check.probe,
		probeSlots: make(chan struct{}, maxConcurrent),
		targets:    map[Target]Status{},
	}
}

// Set adds or replaces a target. A status without a check removes it.
func (m *Monitor) Set(t Target, s Status) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s.Check == (Check{}) {
		delete(m.targets, t)
	} else {
		m.targets[t] = s
	}
}

// All returns a copy of the status of all targets.
func (m *Monitor) All() map[Target]Status {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.targets)
}

// Try probes targets once without adding them, and returns the status to add each with. A target that already has
// this check continues from its current status, and any other is healthy only if the probe passes.
func (m *Monitor) Try(ctx context.Context, c Check, targets []Target) (map[Target]Status, error) {
	known := m.All()
	initial := map[Target]Status{}
	for _, t := range targets {
		initial[t] = known[t]
		if known[t].Check != c {
			initial[t] = Status{Check: c}
		}
	}

	// The probes report their results concurrently.
	var mu sync.Mutex
	results := map[Target]Status{}
	m.probeAll(ctx, initial, func(t Target, _ Check, reason string) {
		mu.Lock()
		defer mu.Unlock()
		results[t] = initial[t].afterProbe(reason)
	})
	return results, ctx.Err()
}

// Run probes all targets until ctx is canceled.
func (m *Monitor) Run(ctx context.Context) error {
	for range wait.Poll(ctx, probeInterval) {
		m.probeAll(ctx, m.All(), m.recordResult)
	}
	return nil
}

// probeAll probes targets concurrently, and reports each result unless ctx was canceled.
func (m *Monitor) probeAll(ctx context.Context, targets map[Target]Status, report func(Target, Check, string)) {
	var probes sync.WaitGroup
	defer probes.Wait()

	for t, s := range targets {
		// All callers share the slots, which bounds the number of open connections.
		select {
		case m.probeSlots <- struct{}{}:
		case <-ctx.Done():
			return
		}

		probes.Go(func() {
			reason := m.probe(s.Check, ctx, t, probeTimeout)
			<-m.probeSlots
			if ctx.Err() == nil {
				report(t, s.Check, reason)
			}
		})
	}
}

// recordResult applies the result of a probe, unless the target's check was replaced or removed meanwhile.
func (m *Monitor) recordResult(t Target, c Check, reason string) {
	m.mu.Lock()
	before := m.targets[t]
	after := before
	if before.Check == c {
		after = before.afterProbe(reason)
		m.targets[t] = after
	}
	m.mu.Unlock()

	if after.Healthy != before.Healthy {
		m.onChange(t, after)
	}
}
