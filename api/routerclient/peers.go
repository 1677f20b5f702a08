package routerclient

import (
	"context"
	"net/url"
	"time"
)

// TargetsRequest is the body of POST /connect and POST /forget.
type TargetsRequest struct {
	Targets []string `json:"targets"`
	Replace bool     `json:"replace,omitempty"` // connect only: forget all other targets
}

// Restarting is the response to POST /connect?wait=true from a router that restarts to join another mesh.
type Restarting struct {
	Restarting bool `json:"restarting"`
}

// Connected is either response to POST /connect?wait=true: [Restarting], or [Warnings] about unresponsive targets.
type Connected struct {
	Restarting bool     `json:"restarting"`
	Warnings   []string `json:"warnings"`
}

// Connect adds targets, and returns immediately.
func (c Client) Connect(ctx context.Context, targets []string) error {
	return c.api.Do(ctx, "POST", "/connect", TargetsRequest{Targets: targets}, nil)
}

// ConnectAndWait adds targets, and returns once the router has tried each of them.
func (c Client) ConnectAndWait(ctx context.Context, req TargetsRequest) (Connected, error) {
	return call[Connected](ctx, c, "POST", "/connect?wait=true", req)
}

// Forget removes targets.
func (c Client) Forget(ctx context.Context, targets []string) error {
	return c.api.Do(ctx, "POST", "/forget", TargetsRequest{Targets: targets}, nil)
}

// RemovedPeer is the response to DELETE /peer/{id}.
type RemovedPeer struct {
	Peer     string `json:"peer"`
	Nickname string `json:"nickname,omitempty"`
	IPs      uint64 `json:"ips"` // the number of addresses taken over
	Forced   bool   `json:"forced,omitempty"`
}

// RemovePeer takes over the addresses of a dead host, given by nickname or ID. With force, it needs no majority.
func (c Client) RemovePeer(ctx context.Context, name string, force bool) (RemovedPeer, error) {
	path := peerPath(name)
	if force {
		path += "?force=true"
	}
	return call[RemovedPeer](ctx, c, "DELETE", path, nil)
}

func peerPath(name string) string { return "/peer/" + url.PathEscape(name) }

// DeadPeer is an element of the response to GET /dead-peers: a host that has failed and has not been removed.
type DeadPeer struct {
	Peer     string `json:"peer"`
	Nickname string `json:"nickname,omitempty"`
	Seconds  int64  `json:"seconds"` // for how long the router has not reached it
}

// DeadPeers returns the hosts that have been failed for olderThan.
func (c Client) DeadPeers(ctx context.Context, olderThan time.Duration) ([]DeadPeer, error) {
	return call[[]DeadPeer](ctx, c, "GET", deadPeersPath(olderThan), nil)
}

// RemovedPeers is the response to DELETE /dead-peers.
type RemovedPeers struct {
	Removed []RemovedPeer `json:"removed"`
	Error   string        `json:"error,omitempty"` // why the other hosts are not removed, or not completely
	Hint    string        `json:"hint,omitempty"`
}

// RemoveDeadPeers is [Client.RemovePeer] for each host that [Client.DeadPeers] returns.
func (c Client) RemoveDeadPeers(ctx context.Context, olderThan time.Duration, force bool) (RemovedPeers, error) {
	path := deadPeersPath(olderThan)
	if force {
		path += "&force=true"
	}
	return call[RemovedPeers](ctx, c, "DELETE", path, nil)
}

func deadPeersPath(olderThan time.Duration) string {
	return "/dead-peers?older-than=" + url.QueryEscape(olderThan.String())
}
