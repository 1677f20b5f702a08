// Package meshquery lets any host answer for the whole mesh, by asking the other hosts what only they know. It has one
// read-only RPC, and replicates nothing.
//
// A feature registers a [Topic] while the router is wired, with a function that returns this host's rows:
//
//	topic := meshquery.Register(queries, "events", func(ctx context.Context, since Request) []Event { ... })
//	answers, gaps := topic.Ask(ctx, Request{...})
//
// Nothing is cached, so [Topic.Ask] always sees the present. gaps.Line() names the hosts that have not answered.
//
// Any member may ask, so rows must contain no secret, and no WireGuard client's key or endpoint. An API route may ask
// only for a caller who is root or a user of Docker: see api.Request.IsPrivileged, and [Topic.AskSelf] for the others.
//
// Requests and rows travel as JSON between releases, so their fields need tags, and must never change their meaning.
// Another host's rows are untrusted. This package bounds their size and makes each string one short line of text. Their
// values may still be anything, and a pointer in them may be nil. Only [Answer] says whose they are.
//
// All methods are safe for concurrent use, once the topics are registered.
package meshquery

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"weft/internal/wait"
	"weft/peer"
	"weft/router/core"
)

// Method is the RPC that asks a host for its rows. Its request and reply are a request and a reply, as JSON.
const Method = "mesh.query"

type request struct {
	Topic string          `json:"topic"`
	Args  json.RawMessage `json:"args"`
}

type reply struct {
	Rows      json.RawMessage `json:"rows"` // an array
	Truncated bool            `json:"truncated,omitzero"`
}

const (
	// maxRequestBytes limits a request. A larger one would not fit into the handshake of a quick call.
	maxRequestBytes = 4000
	// callerPause separates the answers to one host, which therefore gets at most 40 per second, one at a time.
	callerPause = 25 * time.Millisecond
)

// Transport reaches the other hosts. The router's wiring implements it.
type Transport interface {
	// Call sends an RPC. It returns when ctx ends.
	Call(ctx context.Context, to peer.ID, method string, body []byte) ([]byte, error)
	// RTT returns the round-trip time to a host, or 0 if that is unknown.
	RTT(peer.ID) time.Duration
	// IsUnresponsive reports whether a host has stopped answering probes through its tunnel.
	IsUnresponsive(peer.ID) bool
}

// Service asks the other hosts, and answers them.
type Service struct {
	state     core.State
	transport Transport
	topics    map[string]func(ctx context.Context, args []byte) (rows any, err error)
	callers   wait.Keyed // has a lock for each host that is being answered
}

// New returns a Service without topics.
func New(state core.State, transport Transport) *Service {
	return &Service{state: state, transport: transport, topics: map[string]func(context.Context, []byte) (any, error){}}
}

// Handle answers Method.
func (s *Service) Handle(ctx context.Context, from peer.ID, body []byte) ([]byte, error) {
	if len(body) > maxRequestBytes {
		return nil, fmt.Errorf("request of %d bytes is too large", len(body))
	}
	var req request
	if err := json.Unmarshal(body, &req); err != nil {
		return nil, fmt.Errorf("parse request: %w", err)
	}
	answer := s.topics[req.Topic]
	if answer == nil {
		// To the caller, this is the same as a release without the RPC.
		return nil, fmt.Errorf("%s: topic %q", unknownCall, req.Topic)
	}

	// A caller that asks too often waits, so that a script with a tight loop still gets right answers.
	unlock, err := s.callers.Lock(ctx, from.String())
	if err != nil {
		return nil, err
	}
	defer func() { time.AfterFunc(callerPause, unlock) }()

	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	rows, err := answer(ctx, req.Args)
	if err != nil {
		return nil, err
	}
	return encodeReply(rows)
}
