package events

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"weft/internal/walltime"
)

// latestPerName limits the events of one name in a short list.
const latestPerName = 3

// query asks a host for its events.
type query struct {
	// Position is from an earlier answer, and selects the events since then. Without it, MaxAge selects them.
	Position string        `json:"position,omitempty"`
	MaxAge   time.Duration `json:"max_age_ns"`
	// Limit, if positive, asks for a short list. It may have that many events of each group.
	Limit int `json:"limit,omitempty"`
}

// row is a row of an answer. The first has only Clock and Position. The events follow, newest first.
type row struct {
	Event    entry     `json:"event,omitzero"`
	Clock    time.Time `json:"clock,omitzero"`     // the host's current time
	Position string    `json:"position,omitempty"` // RUN-SEQ: the router, and its last event
}

// answer returns the rows for a query, which may come from another host.
func (r *Recorder) answer(_ context.Context, q query) []row {
	r.mu.Lock()
	entries, now := r.entries, time.Now()
	rows := []row{{Clock: now, Position: fmt.Sprint(r.runID, "-", r.seq)}}
	r.mu.Unlock()

	if q.Limit > 0 {
		entries = thin(entries, q.Limit, latestPerName)
	}

	runID, number, hasPosition := strings.Cut(q.Position, "-")
	seen, _ := strconv.ParseUint(number, 10, 64) // a malformed position selects all
	// The file may have lost events that an earlier router has sent, whose numbers this one then reuses.
	if runID != r.runID {
		seen = min(seen, r.loadedSeq)
	}

	for _, e := range slices.Backward(entries) {
		if hasPosition && e.Seq <= seen {
			break
		}

		// If the clock has been set back since this router recorded the event, the monotonic clock knows its age. The
		// opposite is no proof of a step, because that clock stands still during a suspend.
		if rebased := walltime.Rebase(e.Time, now); rebased.Round(0).Before(e.Time) {
			e.Time = rebased
		}
		if hasPosition || now.Round(0).Sub(e.Time) <= q.MaxAge {
			rows = append(rows, row{Event: e})
		}
	}
	return rows
}
