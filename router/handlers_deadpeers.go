package router

import (
	"context"
	"time"

	"weft/api"
)

// DefaultDeadAge is how long a host must have been failed for `weft rmpeer --dead`.
const DefaultDeadAge = time.Hour

func (h *handlers) getDeadPeers(_ context.Context, q *api.Request) (any, error) {
	age, err := parseDeadAge(q)
	if err != nil {
		return nil, err
	}
	return h.space.DeadHosts(age)
}

func (h *handlers) deleteDeadPeers(ctx context.Context, q *api.Request) (any, error) {
	age, err := parseDeadAge(q)
	if err != nil {
		return nil, err
	}
	return h.space.RemoveDead(ctx, age, q.Query("force") == "true")
}

// parseDeadAge parses the query parameter older-than.
func parseDeadAge(q *api.Request) (time.Duration, error) {
	text := q.Query("older-than")
	if text == "" {
		return DefaultDeadAge, nil
	}
	age, err := time.ParseDuration(text)
	if err != nil || age < 0 {
		return 0, api.BadRequest("use a duration such as 30m or 2h", "older-than: invalid duration %q", text)
	}
	return age, nil
}
