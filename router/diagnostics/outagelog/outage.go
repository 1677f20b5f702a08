package outagelog

import (
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"weft/dns/directory"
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
	due      bool          // it deserves a warning, which the limiter may refuse
	warned   bool
	warnings *rate.Limiter
	unlogged int // the outages since the last warning that the limiter has refused
}

func (o *outage) isUndecided() bool { return !o.warned && !o.since.IsZero() }

// begin notes that a subject may be down. review decides whether it is.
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

// beginForReplica notes that a replica may be down, and its service with it.
func (l *Logger) beginForReplica(replica subject, since time.Time) {
	l.begin(replica, replica, since)
	l.begin(subject{kind: kindService, name: replica.name, subnet: replica.subnet}, replica, since)
}

// review logs the beginning or the end of an outage when that is due, and forgets an old one.
func (l *Logger) review(s subject, state *mesh.State, now time.Time) {
	o := l.outages[s]
	if o.since.IsZero() {
		if o.warnings.TokensAt(now) >= flapBurst {
			delete(l.outages, s)
		}
		return
	}

	id, _ := peer.ParseID(o.cause.host) // the table has only valid IDs
	host, _ := state.Host(id)
	replicas := l.replicasOf(s.name, s.subnet)
	up, down := l.judge(s, o.cause, host, replicas)
	lasted := now.Sub(o.since)

	// If the cause has been removed, the service waits for the first health check of its successor, which may
	// crash too.
	_, causeIsDown := l.judge(o.cause, o.cause, host, replicas)
	if i := slices.IndexFunc(replicas, isUnhealthy); i >= 0 && s.kind == kindService && !causeIsDown {
		o.cause.host, o.cause.container, o.delay = replicas[i].Host, replicas[i].ID, startDelay
	}

	// The replica has stopped just before its host, as at a shutdown. After a boot, it needs time to start.
	if s.kind == kindReplica && !o.warned && l.names.Table.Host(s.host).Hidden {
		l.awaited[s] = startDelay
	}

	// A replica that returns was not being removed, so even its short outages are logged. A service also has those when
	// its only replica is replaced.
	isLong := s.kind == kindHost || lasted >= o.delay
	flapped := up && s.kind == kindReplica && lasted > 0
	isDue := flapped || (down && isLong)
	o.due = o.due || isDue
	if isDue && !o.warned && o.warnings.AllowN(now, 1) {
		l.logBeginning(s, o, state, host, replicas)
		o.warned, o.unlogged = true, 0
	}

	// A container may be restarting or be replaced, and a host or service may return after its removal for a repair.
	mayReturn := lasted < stopDelay || (s.kind != kindReplica && o.warned && lasted < maxOutage)
	switch {
	case up && o.warned:
		attrs := append(l.describe(s, host, replicas), "dur", lasted.Round(time.Second))
		l.budgets[s.kind].log(l.opts.Log, slog.LevelInfo, messages[s.kind].up, attrs)
	case up && o.due:
		o.unlogged++
	case down, !up && mayReturn:
		return
	}
	o.since, o.due, o.warned = time.Time{}, false, false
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

// judge reports whether a subject is up or down. It is neither if it has been removed, or its host was stopped.
func (l *Logger) judge(s, cause subject, host mesh.Host, replicas []directory.Workload) (up, down bool) {
	hostRuns := (host.Self || host.Liveness == mesh.Alive) && !l.names.Table.Host(cause.host).Hidden
	if s.kind == kindHost {
		return hostRuns, host.Liveness == mesh.Failed
	}

	var replica directory.Workload
	for _, w := range replicas {
		if w.Host == cause.host && w.ID == cause.container {
			replica = w
		}
	}

	// The line about a failed host covers its replicas.
	causeIsDown := isUnhealthy(replica) || (hostRuns && l.opts.Stopped(host.ID, cause.container))
	if s.kind == kindReplica {
		return isServing(replica), causeIsDown && !isServing(replica)
	}

	if slices.ContainsFunc(replicas, isServing) {
		return true, false
	}
	// The last healthy replica may be gone, and its successor never become healthy.
	return false, causeIsDown || slices.ContainsFunc(replicas, isUnhealthy)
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
