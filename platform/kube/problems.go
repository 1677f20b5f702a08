package kube

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"weft/api/doctor"
)

// warningRepeatInterval is how often a lasting problem is recorded again. It is shorter than the hour for which
// Kubernetes keeps an Event.
const warningRepeatInterval = 30 * time.Minute

// Reporter reports the problems that need an operator: in the log, as Events, and to `weft doctor`. It is safe for
// concurrent use.
type Reporter struct {
	node    string
	cluster Cluster
	log     *slog.Logger

	mu               sync.Mutex                 // guards the fields below
	warnedAt         map[string]time.Time       // by message
	problemsByReason map[string][]doctor.Result // by reason
}

// NewReporter returns a reporter for a node.
func NewReporter(node string, cluster Cluster, log *slog.Logger) *Reporter {
	return &Reporter{
		node:             node,
		cluster:          cluster,
		log:              log,
		warnedAt:         map[string]time.Time{},
		problemsByReason: map[string][]doctor.Result{},
	}
}

// probeTimeout is how long the API server may take to answer Examine. `weft doctor` waits a little longer.
const probeTimeout = 4 * time.Second

// Examine returns the findings for `weft doctor`. It probes the API server, and omits most problems if that fails,
// because they are then symptoms or outdated.
func (r *Reporter) Examine(ctx context.Context) []doctor.Result {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	// Reading the roster tests both the connection and the pod's permissions.
	_, err := r.cluster.Roster(ctx)
	if err == nil {
		return r.Problems()
	}

	problem := doctor.Result{
		Host:  r.node,
		Check: "kubernetes",
		Text: "this node cannot reach the Kubernetes API server, so it follows no changes of network policies " +
			"or nodes: " + err.Error(),
		Try: "check the API server, kube-proxy on this node, and the network between them",
	}
	if errors.Is(err, ErrForbidden) {
		problem.Text = "the Kubernetes API server refuses this node's requests: " + err.Error()
		problem.Try = ErrForbidden.Error()
	}

	// An overlap can be the cause, because it routes the API server's address into the mesh.
	r.mu.Lock()
	defer r.mu.Unlock()
	return append(slices.Clone(r.problemsByReason["RangeOverlap"]), problem)
}

// Problems returns the problems that were last found.
func (r *Reporter) Problems() []doctor.Result {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := []doctor.Result{}
	for _, reason := range slices.Sorted(maps.Keys(r.problemsByReason)) {
		all = append(all, r.problemsByReason[reason]...)
	}
	return all
}

// setProblems replaces the problems of one reason, and warns of them.
func (r *Reporter) setProblems(ctx context.Context, reason string, problems ...doctor.Result) {
	for i := range problems {
		problems[i].Host, problems[i].Check = r.node, "kubernetes"
	}

	r.mu.Lock()
	r.problemsByReason[reason] = problems
	r.mu.Unlock()

	for _, p := range problems {
		r.warn(ctx, reason, describeProblem(p))
	}
}

func describeProblem(p doctor.Result) string { return p.Text + "; try: " + p.Try }

// warn logs a message and records it as an Event, unless it has done so recently. It reports whether the Event
// exists.
func (r *Reporter) warn(ctx context.Context, reason, message string) bool {
	r.mu.Lock()
	maps.DeleteFunc(r.warnedAt, func(_ string, at time.Time) bool { return time.Since(at) >= warningRepeatInterval })
	_, recent := r.warnedAt[message]
	r.mu.Unlock()

	if recent || ctx.Err() != nil {
		return recent
	}

	// After a failure, the message is not marked as sent, so the next call tries again.
	if err := r.cluster.Warn(ctx, reason, message); err != nil {
		r.log.Error(message, "reason", reason, "err", err)
		return false
	}
	r.log.Error(message, "reason", reason)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.warnedAt[message] = time.Now()
	return true
}
