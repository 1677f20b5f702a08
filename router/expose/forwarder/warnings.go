package forwarder

import (
	"context"
	"log/slog"
	"sync"
)

// These limits make the warnings fit in a message. Each port logs a warning at most once a minute.
const (
	maxWarnings     = 16
	maxWarningValue = 500
)

// warningQueue is the log of a forwarder's process. The router collects it with each ping, so that the operator has
// only one log to read.
type warningQueue struct {
	mu      sync.Mutex // guards the field below
	waiting [][]string
}

func (q *warningQueue) Handle(_ context.Context, r slog.Record) error {
	fields := []string{r.Message}
	r.Attrs(func(a slog.Attr) bool {
		value := a.Value.String()
		fields = append(fields, a.Key, value[:min(len(value), maxWarningValue)])
		return true
	})

	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) < maxWarnings {
		q.waiting = append(q.waiting, fields)
	}
	return nil
}

func (q *warningQueue) Enabled(context.Context, slog.Level) bool { return true }
func (q *warningQueue) WithAttrs([]slog.Attr) slog.Handler       { return q }
func (q *warningQueue) WithGroup(string) slog.Handler            { return q }

// take empties the queue.
func (q *warningQueue) take() (warnings [][]string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	warnings, q.waiting = q.waiting, nil
	return warnings
}

// logWarnings logs the warnings of a message that parseMessage has accepted.
func logWarnings(log *slog.Logger, warnings [][]string) {
	for _, fields := range warnings {
		var attrs []any
		for _, field := range fields[1:] {
			attrs = append(attrs, field)
		}
		log.Warn(fields[0], attrs...)
	}
}
