package router

import (
	"context"
	"time"

	"weft/api"
	"weft/api/routerclient"
)

// DefaultDeadAge is how long a host must have been failed for `weft rmpeer --dead`.
const DefaultDeadAge = time.Hour

func (h *handlers) getDeadPeers(_ context.Context, q *api.Request) (any, error) {
	age, err := parseDeadAge(q)
	if err != nil {
		return nil, err
	}
	dead, err := h.space.DeadHosts(age)
	if err != nil {
		return nil, err
	}

	out := []routerclient.DeadPeer{}
	for _, d := range dead {
		out = append(out, routerclient.DeadPeer{Peer: d.Peer, Nickname: d.Nickname, Seconds: d.Seconds})
	}
	return out, nil
}

func (h *handlers) deleteDeadPeers(ctx context.Context, q *api.Request) (any, error) {
	age, err := parseDeadAge(q)
	if err != nil {
		return nil, err
	}
	removal, err := h.space.RemoveDead(ctx, age, q.Query("force") == "true")
	if err != nil {
		return nil, err
	}

	out := routerclient.RemovedPeers{Removed: []routerclient.RemovedPeer{}, Error: removal.Error, Hint: removal.Hint}
	for _, removed := range removal.Removed {
		out.Removed = append(out.Removed, routerclient.RemovedPeer(removed))
	}
	return out, nil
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
