package report

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"weft/internal/abridge"
)

// Event is one change in the mesh. All of its text may come from another host.
type Event struct {
	Time   time.Time `json:"time"`           // by the clock of the host that lists it
	Host   string    `json:"host,omitempty"` // the nickname of the host on which it happened; empty if SeenBy is set
	Code   string    `json:"code"`           // one of package internal/event, or of a later release
	Name   string    `json:"name,omitempty"` // of the container, service, client or host
	Detail string    `json:"detail,omitempty"`

	// These are set for a change that hosts see from outside, such as the failure of another host.
	Subject string   `json:"subject,omitempty"` // what has changed, in a form that all hosts agree on
	SeenBy  []string `json:"seen_by,omitempty"` // the hosts' nicknames
}

// Events is the response to GET /events.
type Events struct {
	Events []Event `json:"events"` // oldest first
	Gaps   Gaps    `json:"gaps,omitempty"`
	// Cursor, as the parameter of the next request, selects the events that this response lacks.
	Cursor string `json:"cursor"`
}

// Description returns the event's detail, and which hosts have seen it.
func (e Event) Description() string {
	if len(e.SeenBy) == 0 {
		return e.Detail
	}
	return strings.TrimSpace(e.Detail + " (seen by " + abridge.List(e.SeenBy, 3, " and ") + ")")
}

// Line formats the event in the local time zone. The columns have fixed widths, because later lines may follow.
func (e Event) Line() string {
	line := fmt.Sprintf("%s  %-8s  %-20s  %-12s  %s",
		e.Time.Local().Format(time.DateTime), cmp.Or(e.Host, "-"), e.Code, cmp.Or(e.Name, "-"), e.Description())
	return OneLine(strings.TrimSpace(line))
}

const (
	// sightingSpread is how far apart connected hosts see the same change.
	sightingSpread = 20 * time.Second
	// maxSightings limits the changes of one subject that Sightings remembers.
	maxSightings = 64
)

// Sightings lists a change once, however many hosts have seen it. It holds the listed events by subject, oldest first.
type Sightings map[string][]*Event

// Merge returns the events that repeat none from this or an earlier call, and adds the hosts of the others to SeenBy.
// The events must be in the order of time.
func (s Sightings) Merge(events []Event) []Event {
	// The list must never be reallocated, because s points into it.
	listed := make([]Event, 0, len(events))
	for _, e := range events {
		if original := s.originalOf(e); original != nil {
			original.SeenBy = slices.Concat(original.SeenBy, e.SeenBy)
			continue
		}

		listed = append(listed, e)
		if e.Subject != "" {
			earlier := s[e.Subject]
			s[e.Subject] = append(earlier[max(0, len(earlier)-maxSightings):], &listed[len(listed)-1])
		}
	}
	return listed
}

// originalOf returns the listed event that e repeats, or nil.
func (s Sightings) originalOf(e Event) (original *Event) {
	earlier := s[e.Subject]
	distance := sightingSpread
	for i, candidate := range slices.Backward(earlier) {
		// A host sees each change once and in order, so e is later than whatever its host has seen.
		if slices.ContainsFunc(e.SeenBy, func(h string) bool { return slices.Contains(candidate.SeenBy, h) }) {
			break
		}
		if candidate.Code != e.Code {
			continue
		}

		// The nearest in time wins. Without one, a host that was away may see the latest change late.
		if d := e.Time.Sub(candidate.Time).Abs(); d < distance {
			original, distance = candidate, d
		} else if i == len(earlier)-1 {
			original = candidate
		}
	}
	return original
}
