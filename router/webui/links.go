package webui

import (
	"context"
	"sync"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/internal/wait"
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
		l := Link{Peer: c.Peer, Way: pathKind(peers[c.Peer], &c), RTT: c.RTT, RxBytes: c.RxBytes, TxBytes: c.TxBytes}
		if l.Way == "relay" {
			l.Endpoint, l.Via = c.Endpoint, c.Via
		}
		links = append(links, l)
	}
	return links
}

const (
	// linksInterval is how often other hosts are polled. More frequent calls would show up as traffic.
	linksInterval = 5 * time.Second
	// maxQueriedHosts limits how many hosts are queried concurrently.
	maxQueriedHosts = 16
)

// linksReply is one host's reply.
type linksReply struct {
	Links []Link `json:"Links"`
	Error string `json:"Error"` // why the request failed
}

// watchLinks returns a stream that sends the links of the given hosts every linksInterval, keyed by peer ID. Each round
// calls fetch once for each host, concurrently.
func watchLinks(fetch func(context.Context, string) ([]Link, error), ids []string) (api.Stream, error) {
	if len(ids) > maxQueriedHosts {
		return nil, api.BadRequest("", "cannot query %d hosts: the limit is %d", len(ids), maxQueriedHosts)
	}

	return func(ctx context.Context, write func(any) error) error {
		for {
			replies := make([]linksReply, len(ids))
			var fetching sync.WaitGroup
			for i, id := range ids {
				fetching.Go(func() {
					links, err := fetch(ctx, id)
					replies[i].Links = links
					if err != nil {
						replies[i].Error = err.Error()
					}
				})
			}
			fetching.Wait()

			// A host that fails is reported in the event, and does not end the stream.
			event := map[string]linksReply{}
			for i, id := range ids {
				event[id] = replies[i]
			}
			if err := write(event); err != nil {
				return err
			}

			if wait.Sleep(ctx, linksInterval) != nil {
				return nil
			}
		}
	}, nil
}
