package webui

import (
	"context"
	"time"

	"weft/api"
	"weft/api/report"
)

// Link is a tunnel as seen from one end. It is also a wire format: fields may be added, but never renamed.
type Link struct {
	Peer     string        `json:"Peer"`          // peer ID of the other end
	Way      string        `json:"Way"`           // the kind of path: see pathKind
	Endpoint string        `json:"Endpoint"`      // "via host3" if it is a relay; else empty
	Via      string        `json:"Via,omitempty"` // the relay
	RTT      time.Duration `json:"RTT"`
	RxBytes  int64         `json:"RxBytes"`
	TxBytes  int64         `json:"TxBytes"`
}

// LinksOf returns the tunnels of the host that produced the report.
func LinksOf(r report.Report) []Link {
	peers := map[string]report.Peer{}
	for _, p := range r.Router.Peers {
		peers[p.ID] = p
	}

	links := []Link{}
	for _, c := range r.Router.Connections {
		// A connection without a peer is a target that has no tunnel.
		if c.Peer == "" {
			continue
		}
		way := pathKind(r.Router, peers[c.Peer], &c)
		l := Link{Peer: c.Peer, Way: way, RTT: c.RTT, RxBytes: c.RxBytes, TxBytes: c.TxBytes}
		if l.Way == "relay" {
			l.Endpoint, l.Via = c.Endpoint, c.Via
		}
		links = append(links, l)
	}
	return links
}

const (
	// maxQueriedHosts limits how many hosts are queried concurrently.
	maxQueriedHosts = 16
	// linksInterval is how often a page asks for links.
	linksInterval = 5 * time.Second
)

// linksReply is one host's reply.
type linksReply struct {
	Links []Link        `json:"Links"`
	Error string        `json:"Error"` // why the request failed
	Age   time.Duration `json:"Age"`   // of the counters, from which the page computes the traffic
}

// shareLinks returns the calls of fetch by peer ID. All clients share one limit on them, because any local user can
// open the UI.
func shareLinks(fetch func(context.Context, string) ([]Link, error)) *sharedCalls[linksReply] {
	slots := make(chan struct{}, maxQueriedHosts)
	return shareCalls(linksInterval, func(id string) linksReply {
		slots <- struct{}{}
		defer func() { <-slots }()

		// A host that fails is reported in its reply, and does not fail the request.
		links, err := fetch(context.Background(), id)
		if err != nil {
			return linksReply{Error: err.Error()}
		}
		return linksReply{Links: links}
	})
}

// collectLinks asks the given hosts concurrently, and returns their replies by peer ID.
func collectLinks(ctx context.Context, links *sharedCalls[linksReply], ids []string) (map[string]linksReply, error) {
	if len(ids) > maxQueriedHosts {
		return nil, api.BadRequest("", "cannot query %d hosts: the limit is %d", len(ids), maxQueriedHosts)
	}

	calls := map[string]*call[linksReply]{}
	for _, id := range ids {
		if calls[id] = links.join(id); calls[id] == nil {
			return nil, api.Unavailable("", "too many hosts have been queried")
		}
	}
	for _, c := range calls {
		select {
		case <-c.done:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}

	replies := map[string]linksReply{}
	for id, c := range calls {
		replies[id] = linksReply{c.result.Links, c.result.Error, time.Since(c.endedAt)}
	}
	return replies, nil
}
