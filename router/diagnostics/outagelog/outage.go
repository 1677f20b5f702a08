package outagelog

import (
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"weft/dns/directory"
	"weft/internal/abridge"
	"weft/mesh"
	"weft/peer"
)

const (
	// stopDelay is how long an outage must last to be no planned stop. Other hosts see a container that is stopping as
	// unhealthy, and Docker gives it 10 s by default.
	stopDelay = 15 * time.Second
	// startDelay is how long a planned start may take. A container counts as unhealthy until its first health check,
	// which Docker runs after 30 s by default.
	startDelay = time.Minute
	// A subject that flaps gets flapBurst warnings, and then one in each flapInterval.
	flapBurst    = 3
	flapInterval = 10 * time.Minute
	// maxOutage is how long a subject that has been removed may still come back.
	maxOutage = 24 * time.Hour
)

// The kinds of subjects.
const (
	kindHost = iota
	kindReplica
	kindService
)

// A replica gets no warning, because one that stops slowly, as in a rolling update, looks the same.
var messages = [...]struct {
	level          slog.Level // of down
	noun, down, up string
}{
	kindHost:    {slog.LevelWarn, "hosts", "host is unreachable", "host is reachable again"},
	kindReplica: {slog.LevelInfo, "replicas", "replica is unhealthy or stopped", "replica is healthy again"},
	kindService: {slog.LevelWarn, "services", "service has no healthy replica", "service has a healthy replica again"},
}

// condition is how a subject is doing.
type condition int

const (
	up condition = iota
	down
	gone // it has been removed, or its host was stopped or cannot be reached
)

// subject is a host, a replica or a service. A host has no name and subnet, and a service no host and container.
type subject struct {
	kind            int
	host, container string
	name            string
	subnet          netip.Prefix
}

// outage is the latest time that a subject was down. It is kept for a while after its end, to limit flapping.
type outage struct {
	cause    subject       // the host or replica whose change has begun it, or that replica's successor
	since    time.Time     // zero once it has ended
	delay    time.Duration // how long it must last to count
	services string        // those that have lost their last reachable replica with a host
	counts   bool          // it deserves a warning, which the limiter may refuse
	warned   bool          // its beginning has been logged
	warnings *rate.Limiter
	unlogged int // the outages since the last warning that the limiter has refused
}

func (o *outage) isUndecided() bool { return !o.warned && !o.since.IsZero() }

// begin notes that a subject may be down because of cause, which may be the subject itself.
// review decides whether it is.
func (l *Logger) begin(s, cause subject, now time.Time) *outage {
	o := l.outages[s]
	if o == nil {
		o = &outage{warnings: rate.NewLimiter(rate.Every(flapInterval), flapBurst)}
		l.outages[s] = o
	}
	if o.since.IsZero() {
		o.cause, o.since, o.delay = cause, now, stopDelay
	}
	return o
}

// beginForHost notes that a host may be down, and which services have lost their last replica with it.
func (l *Logger) beginForHost(id string, lostServices []string, now time.Time) {
	host := subject{kind: kindHost, host: id}
	slices.Sort(lostServices)
	l.begin(host, host, now).services = abridge.List(slices.Compact(lostServices), 10, " and ")
}

// beginForReplica notes that a replica may be down, and its service with it.
func (l *Logger) beginForReplica(replica subject, since time.Time) {
	l.begin(replica, replica, since)
	l.begin(subject{kind: kindService, name: replica.name, subnet: replica.subnet}, replica, since)
}

// review advances the outage of a subject. An outage is a suspicion until it counts, because a planned stop begins in
// the same way. Its beginning is then logged, unless the subject flaps too often. It ends when the subject is up, which
// is logged if the beginning was, or silently when the subject is gone for good.
func (l *Logger) review(s subject, state *mesh.State, now time.Time) {
	o := l.outages[s]
	if o.since.IsZero() {
		// The outage has ended, and is kept only until its limiter has recovered.
		if o.warnings.TokensAt(now) >= flapBurst {
			delete(l.outages, s)
		}
		return
	}

	id, _ := peer.ParseID(o.cause.host) // the table has only valid IDs
	host, _ := state.Host(id)
	replicas := l.replicasOf(s.name, s.subnet)
	current := l.judge(s, o.cause, host, replicas)
	lasted := now.Sub(o.since)
	l.allowForStart(s, o, host, replicas)

	if o.countsNow(s, current, lasted) {
		if !o.counts {
			l.recordBeginning(s, o, host)
		}
		o.counts = true
		if !o.warned && o.warnings.AllowN(now, 1) {
			l.logBeginning(s, o, state, host, replicas)
			o.warned, o.unlogged = true, 0
		}
	}

	if current == up && o.counts {
		l.recordEnd(s, host)
	}
	switch {
	case current == down, current == gone && o.mayReturn(s, lasted):
		return
	case current == up && o.warned:
		attrs := append(l.describe(s, host, replicas), "dur", lasted.Round(time.Second))
		l.budgets[s.kind].log(l.opts.Log, slog.LevelInfo, messages[s.kind].up, attrs)
	case current == up && o.counts:
		o.unlogged++
	}
	o.since, o.counts, o.warned = time.Time{}, false, false
}

// allowForStart gives a subject more time if it waits for a container to start. host is that of the outage's cause.
func (l *Logger) allowForStart(s subject, o *outage, host mesh.Host, replicas []directory.Workload) {
	switch s.kind {
	case kindService:
		// If the cause has been removed, the service waits for the first health check of its successor, which may
		// crash too.
		i := slices.IndexFunc(replicas, isUnhealthy)
		if i >= 0 && l.judge(o.cause, o.cause, host, replicas) != down {
			o.cause.host, o.cause.container, o.delay = replicas[i].Host, replicas[i].ID, startDelay
		}
	case kindReplica:
		// The replica has stopped just before its host, as at a shutdown. After a boot, it needs time to start.
		if !o.warned && l.names.Table.Host(s.host).Hidden {
			l.onHiddenHosts[s] = startDelay
		}
	}
}

// countsNow reports whether the subject's current condition shows that the outage is no planned stop.
func (o *outage) countsNow(s subject, current condition, lasted time.Duration) bool {
	if current == down {
		return s.kind == kindHost || lasted >= o.delay
	}
	// A replica that returns was not being removed, so even a short outage counts. That does not hold for a service,
	// which also returns when its only replica is replaced.
	return current == up && s.kind == kindReplica && lasted > 0
}

// mayReturn reports whether to keep waiting for a subject that is gone. A container may be restarting or be replaced,
// and a host or service may return after its removal for a repair.
func (o *outage) mayReturn(s subject, lasted time.Duration) bool {
	return lasted < stopDelay || (s.kind != kindReplica && o.warned && lasted < maxOutage)
}

// logBeginning logs that a subject is down. host is that of the outage's cause.
func (l *Logger) logBeginning(s subject, o *outage, state *mesh.State, host mesh.Host, replicas []directory.Workload) {
	attrs := l.describe(s, host, replicas)
	if s.kind == kindHost {
		// No reachable host at all suggests that the fault is here.
		attrs = append(attrs, "lost", o.services, "reachable_hosts", len(state.Peers()))
	} else {
		attrs = append(attrs, "since", o.since.Format(time.TimeOnly))
	}
	if o.unlogged > 0 {
		attrs = append(attrs, "unlogged", o.unlogged)
	}

	// The replicas on unreachable hosts may well be healthy.
	message := messages[s.kind].down
	if s.kind == kindService && slices.ContainsFunc(replicas, isUnreachable) {
		message += " on a reachable host"
	}
	l.budgets[s.kind].log(l.opts.Log, messages[s.kind].level, message, attrs)
}

// judge returns the condition of a subject. host is that of cause, and replicas are those of the subject's service.
func (l *Logger) judge(s, cause subject, host mesh.Host, replicas []directory.Workload) condition {
	hostRuns := (host.Self || host.Liveness == mesh.Alive) && !l.names.Table.Host(cause.host).Hidden
	if s.kind == kindHost {
		return conditionOf(hostRuns, host.Liveness == mesh.Failed)
	}

	var replica directory.Workload
	for _, w := range replicas {
		if w.Host == cause.host && w.ID == cause.container {
			replica = w
		}
	}

	// The line about a failed host covers its replicas.
	causeIsDown := isUnhealthy(replica) || (hostRuns && l.opts.Stopped(host.ID, cause.container, s.name))
	if s.kind == kindReplica {
		return conditionOf(isServing(replica), causeIsDown)
	}

	// The last healthy replica may be gone, and its successor never become healthy.
	hasFailed := causeIsDown || slices.ContainsFunc(replicas, isUnhealthy)
	return conditionOf(slices.ContainsFunc(replicas, isServing), hasFailed)
}

func conditionOf(works, hasFailed bool) condition {
	switch {
	case works:
		return up
	case hasFailed:
		return down
	}
	return gone
}

func isServing(w directory.Workload) bool {
	return w.State == directory.Healthy || w.State == directory.Unknown
}

func isUnhealthy(w directory.Workload) bool { return w.State == directory.Unhealthy }

func isUnreachable(w directory.Workload) bool { return w.State == directory.Unreachable }

// replicasOf returns the replicas of a service, including those on unreachable hosts.
func (l *Logger) replicasOf(name string, subnet netip.Prefix) []directory.Workload {
	elsewhere := func(w directory.Workload) bool { return w.Subnet != subnet }
	return slices.DeleteFunc(l.names.Find(name+"."+l.names.Table.Domain()).Workloads(), elsewhere)
}

// describe returns the log attributes that identify a subject.
func (l *Logger) describe(s subject, host mesh.Host, replicas []directory.Workload) []any {
	switch s.kind {
	case kindHost:
		return []any{"peer", host.ID, "nickname", host.Record.Nickname}
	case kindReplica:
		return []any{"service", l.serviceOf(s), "container", s.container, "nickname", host.Record.Nickname}
	}
	return []any{"service", l.serviceOf(s), "replicas", len(replicas)}
}

// serviceOf returns the service of a subject as NAME.NETWORK.
func (l *Logger) serviceOf(s subject) string {
	return directory.Service{Name: s.name, Network: l.names.Networks.Name(s.subnet)}.String()
}
