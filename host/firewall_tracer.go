package host

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"weft/host/internal/foreign"
	"weft/internal/hint"
	"weft/internal/wait"
)

// ErrBlocked indicates that another firewall drops mesh traffic.
var ErrBlocked = errors.New("container packets are dropped")

// Tracer finds the firewalls of other programs that drop mesh traffic and that weft cannot open itself. It shares no
// lock with Apply, so a large ruleset delays no change. It is safe for concurrent use.
type Tracer struct {
	log         *slog.Logger
	traffic     atomic.Pointer[foreign.Mesh] // nil before the first Apply
	wake        chan struct{}
	lastFinding atomic.Pointer[error] // the result of Blocked

	mu sync.Mutex // one trace at a time, so that the last finding is the newest
}

func newTracer(log *slog.Logger) *Tracer {
	t := &Tracer{log: log, wake: make(chan struct{}, 1)}
	t.lastFinding.Store(new(error))
	return t
}

// Tracer returns the tracer of the traffic that Apply has configured.
func (h *Host) Tracer() *Tracer { return h.tracer }

// setTraffic sets the traffic to trace, and requests a trace.
func (t *Tracer) setTraffic(traffic foreign.Mesh) {
	t.traffic.Store(&traffic)
	t.requestTrace()
}

// retraceIfBlocked requests a trace if the host is blocked. Apply ignores the rules of most tables, but the operator
// who has just opened a chain expects the report to end.
func (t *Tracer) retraceIfBlocked() {
	if t.Blocked() != nil {
		t.requestTrace()
	}
}

func (t *Tracer) requestTrace() { wait.Signal(t.wake) }

// Run traces after each Apply that has read the kernel, as one does after a change of a firewall and after
// InvalidateCache. It calls changed when the host becomes blocked or unblocked, and returns nil when ctx is done.
func (t *Tracer) Run(ctx context.Context, changed func(blocked bool)) error {
	var wasBlocked bool
	var lastLogged string
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-t.wake:
		}

		err := t.Trace()
		blocked := errors.Is(err, ErrBlocked)
		if blocked != wasBlocked {
			changed(blocked)
		}

		// The same finding is logged only once, however often it is traced.
		switch {
		case fmt.Sprint(err) == lastLogged:
		case blocked:
			t.log.Warn("another firewall drops mesh traffic", "err", err)
		case err != nil:
			t.log.Warn("cannot tell whether another firewall drops mesh traffic", "err", err)
		case wasBlocked:
			t.log.Info("no other firewall drops mesh traffic any more")
		}
		wasBlocked, lastLogged = blocked, fmt.Sprint(err)
	}
}

// Trace reads the firewalls now. It returns the new result of [Tracer.Blocked], joined with any failure to read them.
func (t *Tracer) Trace() error {
	t.mu.Lock()
	defer t.mu.Unlock()

	traffic := t.traffic.Load()
	if traffic == nil {
		return nil
	}

	found, err := foreign.MeshObstacles(*traffic)
	blocked := blockedError(found)
	t.lastFinding.Store(&blocked)
	return errors.Join(err, blocked)
}

// Blocked returns nil unless the last trace has found a drop. The error then matches [ErrBlocked], names the chains,
// and has a hint with the command that opens them.
func (t *Tracer) Blocked() error { return *t.lastFinding.Load() }

func blockedError(found []foreign.Obstacle) error {
	if len(found) == 0 {
		return nil
	}
	var what []string
	for _, o := range found {
		what = append(what, o.What)
	}
	return hint.Wrap(fmt.Errorf("%w by %s", ErrBlocked, strings.Join(what, ", ")), foreign.Advice(found...))
}

// meshTraffic describes what other firewalls must admit.
func (c *Config) meshTraffic() foreign.Mesh {
	// The widest covered prefix stands for the containers' addresses.
	ipv4 := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	if len(c.MeshPrefixes) > 0 {
		ipv4 = slices.MinFunc(c.MeshPrefixes, func(a, b netip.Prefix) int { return a.Bits() - b.Bits() })
	}

	return foreign.Mesh{
		// Like a node, a gateway forwards between weft's interfaces and others.
		Node:       c.Node.Enabled || len(c.exits.names) > 0,
		IPv4:       ipv4,
		IPv6:       c.IPv6.Prefix(),
		Control:    c.ControlPrefix,
		GossipPort: uint16(c.GossipPort),
		Tracked:    c.tracksAll(),

		Routes:         prefixesOf(c.Routes.Exported),
		Exits:          c.exits.names,
		ExemptsReplies: c.exemptsReplies(),
	}
}
