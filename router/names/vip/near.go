package vip

import (
	"context"
	"maps"
	"slices"
	"time"

	"weft/dns/directory"
	"weft/internal/wait"
)

const (
	// nearMargin is how much longer than that of the nearest replica the RTT of a near replica may be.
	nearMargin = 5 * time.Millisecond
	// rttRounds is how many measurements of a host are kept. The lowest counts, so that a brief queue moves nothing.
	// A lower RTT therefore applies immediately, and a higher one after this many measurements.
	rttRounds = 3
	// rttJitter is the largest change of an RTT that is ignored.
	rttJitter = time.Millisecond
	// The pause between two measurements is measureInterval, plus measurePerHost for each host.
	measureInterval = 2 * time.Second
	measurePerHost  = 50 * time.Millisecond
)

// distances holds the RTT to each host that answers, including this one. It is immutable. If it is nil, all replicas
// count as near.
type distances map[string]distance

type distance struct {
	rtt    time.Duration
	recent []time.Duration // the last rttRounds measurements
}

// afterMeasurement returns the distances after a measurement, which omits the hosts that did not answer.
func (d distances) afterMeasurement(measured map[string]time.Duration) distances {
	out := make(distances, len(measured))
	for host, rtt := range measured {
		old, known := d[host]
		recent := append(slices.Clone(old.recent[max(0, len(old.recent)-rttRounds+1):]), rtt)
		// The lowest recent measurement counts, and a change within the jitter is ignored, so that backends do not
		// flap.
		rtt = slices.Min(recent)
		if known && (rtt-old.rtt).Abs() <= rttJitter {
			rtt = old.rtt
		}
		out[host] = distance{rtt, recent}
	}
	return out
}

// filterNear implements --balance near. It returns the workloads whose RTT is within nearMargin of the lowest, or all
// if none of their hosts answers.
func (d distances) filterNear(workloads []directory.Workload) []directory.Workload {
	var rtts []time.Duration
	for _, w := range workloads {
		if to, known := d[w.Host]; known {
			rtts = append(rtts, to.rtt)
		}
	}
	if len(rtts) == 0 {
		return workloads
	}

	limit := slices.Min(rtts) + nearMargin
	return slices.DeleteFunc(slices.Clone(workloads), func(w directory.Workload) bool {
		to, known := d[w.Host]
		return !known || to.rtt > limit
	})
}

// measureDistances measures the RTTs to the hosts of all replicas until ctx is canceled. Gossip's RTTs would not do: in
// a large mesh they take many minutes to follow a change.
func (b *Balancer) measureDistances(ctx context.Context) {
	for {
		hosts := b.replicaHosts()
		// Without replicas on other hosts, there is no timer, and only a new host ends the wait.
		var nextRound <-chan time.Time
		if len(hosts) > 0 {
			measured := b.opts.Ping(ctx, hosts)
			if ctx.Err() != nil {
				return
			}
			b.setDistances(measured)
			nextRound = time.After(measureInterval + time.Duration(len(hosts))*measurePerHost)
		}

		select {
		case <-ctx.Done():
			return
		case <-nextRound:
		case <-b.newHost:
		}
	}
}

// replicaHosts returns the other hosts that have reachable replicas, and records them as covered by the next
// measurement.
func (b *Balancer) replicaHosts() []string {
	b.mu.Lock()
	defer b.mu.Unlock()

	clear(b.pingedHosts)
	for _, services := range b.liveServices {
		for _, s := range services {
			for _, host := range s.hosts {
				b.pingedHosts[host] = true
			}
		}
	}
	delete(b.pingedHosts, b.opts.Self)
	return slices.Sorted(maps.Keys(b.pingedHosts))
}

// measureNewHostsLocked triggers a measurement if a service has replicas on a host that the last one did not cover.
func (b *Balancer) measureNewHostsLocked(services []service) {
	isNew := func(host string) bool { return host != b.opts.Self && !b.pingedHosts[host] }
	for _, s := range services {
		if slices.ContainsFunc(s.hosts, isNew) {
			wait.Signal(b.newHost)
		}
	}
}

// setDistances applies a measurement. It changes only which of the ready replicas are backends, and so neither an
// address nor a DNS answer.
func (b *Balancer) setDistances(measured map[string]time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()

	before := b.distances
	b.distances = before.afterMeasurement(measured)
	b.distances[b.opts.Self] = distance{}
	if maps.EqualFunc(before, b.distances, func(x, y distance) bool { return x.rtt == y.rtt }) {
		return
	}

	if _, changed := b.updateServicesLocked(slices.Collect(maps.Keys(b.liveServices))); changed {
		b.replanLocked(nil)
		b.applyPlanLocked()
	}
}
