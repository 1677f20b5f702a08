package webui

import (
	"context"
	"sync"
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

// maxQueriedHosts limits how many hosts are queried concurrently.
const maxQueriedHosts = 16

// linksReply is one host's reply.
type linksReply struct {
	Links []Link `json:"Links"`
	Error string `json:"Error"` // why the request failed
}

// collectLinks calls fetch concurrently for the given hosts, and returns their replies by peer ID.
func collectLinks(
	ctx context.Context, fetch func(context.Context, string) ([]Link, error), ids []string,
) (map[string]*linksReply, error) {
	if len(ids) > maxQueriedHosts {
		return nil, api.BadRequest("", "cannot query %d hosts: the limit is %d", len(ids), maxQueriedHosts)
	}

	replies := map[string]*linksReply{}
	var fetching sync.WaitGroup
	for _, id := range ids {
		reply := new(linksReply)
		replies[id] = reply
		fetching.Go(func() {
			// A host that fails is reported in its reply, and does not fail the request.
			var err error
			if reply.Links, err = fetch(ctx, id); err != nil {
				reply.Error = err.Error()
			}
		})
	}
	fetching.Wait()
	return replies, nil
}
