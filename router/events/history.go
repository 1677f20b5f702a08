package events

import (
	"context"
	"math"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/peer"
	"weft/router/meshquery"
)

// maxPosition is the length of the longest valid position.
const maxPosition = 8 + 1 + 20

// History lists the events of all hosts.
type History struct{ topic *meshquery.Topic[query, row] }

// NewHistory lets the other hosts ask for the events in own.
func NewHistory(own *Recorder, queries *meshquery.Service) *History {
	return &History{meshquery.Register(queries, "events", own.answer)}
}

// Latest returns the latest events of the mesh, at most limit and newest first. It has only a few for each name, so
// that a crash loop does not fill the list. Only root and Docker's users may see the result.
func (h *History) Latest(ctx context.Context, limit int) []report.Event {
	answers, _ := h.topic.Ask(ctx, query{MaxAge: math.MaxInt64, Limit: limit})
	events := merge(answers)
	slices.Reverse(events)
	return events[:min(limit, len(events))]
}

// Routes returns the API route of `weft events`.
func (h *History) Routes() []api.Route {
	return []api.Route{{Method: "GET", Path: "/events", ReadOnly: true, Handle: h.getEvents}}
}

func (h *History) getEvents(ctx context.Context, q *api.Request) (any, error) {
	if !q.IsPrivileged() {
		return nil, &api.Error{
			Msg:        "only root and Docker's users can list events",
			HintText:   "sudo weft events",
			HTTPStatus: http.StatusForbidden,
		}
	}

	maxAge := time.Hour
	if since := q.Query("since"); since != "" {
		var err error
		if maxAge, err = time.ParseDuration(since); err != nil {
			return nil, api.BadRequest("for example since=1h", "since is not a duration")
		}
	}
	return h.list(ctx, maxAge, q.Query("name"), q.Query("cursor"))
}

// list returns the events that mention name, and are newer than the cursor. For a host that the cursor lacks, they are
// at most maxAge old.
func (h *History) list(ctx context.Context, maxAge time.Duration, name, cursor string) (report.Events, error) {
	positions, err := url.ParseQuery(cursor)
	if err != nil {
		return report.Events{}, api.BadRequest("pass the cursor of the last response", "the cursor is malformed")
	}

	// A host without an answer keeps its position, and so delivers the rest when it returns.
	answers, gaps := h.topic.AskEach(ctx, func(id peer.ID) query {
		return query{Position: positions.Get(id.String()), MaxAge: maxAge}
	})
	for _, a := range answers {
		// A longer position, from a malicious host, would make the cursor too long for the next request.
		if len(a.Rows) > 0 && len(a.Rows[0].Position) <= maxPosition {
			positions.Set(a.HostID.String(), a.Rows[0].Position)
		}
	}

	events, err := mentioning(merge(answers), name)
	return report.Events{Events: events, Gaps: gaps, Cursor: positions.Encode()}, err
}

// merge returns the events in the answers, in the order of time by this host's clock.
func merge(answers []meshquery.Answer[row]) []report.Event {
	var events []report.Event
	for _, a := range answers {
		if len(a.Rows) == 0 {
			continue
		}
		for _, r := range slices.Backward(a.Rows[1:]) {
			e := report.Event{Code: r.Event.Code, Name: r.Event.Name, Detail: r.Event.Detail, Subject: r.Event.Subject}
			e.Time = a.OwnTime(r.Event.Time, a.Rows[0].Clock)
			if e.Subject == "" {
				e.Host = a.Host
			} else {
				e.SeenBy = []string{a.Host}
			}
			events = append(events, e)
		}
	}

	slices.SortStableFunc(events, func(a, b report.Event) int { return a.Time.Compare(b.Time) })
	return report.Sightings{}.Merge(events)
}

// mentioning returns the events that have name as a word in their host, name or detail, or all if name is empty. So
// "db" also finds the container shop-db-1 and the service db.shop_default.
func mentioning(events []report.Event, name string) ([]report.Event, error) {
	if name == "" {
		return events, nil
	}
	word, err := regexp.Compile(`(?i)[^a-z0-9]` + regexp.QuoteMeta(name) + `[^a-z0-9]`)
	if err != nil {
		return nil, api.BadRequest("use the name of a container, service, client or host", "the name is not valid text")
	}

	name = strings.ToLower(name)
	return slices.DeleteFunc(events, func(e report.Event) bool {
		text := strings.ToLower(" " + e.Host + " " + e.Name + " " + e.Detail + " ")
		// The search for a substring is much faster, and rules out most events.
		return !strings.Contains(text, name) || !word.MatchString(text)
	}), nil
}
