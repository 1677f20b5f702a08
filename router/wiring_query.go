package router

import (
	"context"
	"time"

	"weft/peer"
)

// queryTransport implements [meshquery.Transport]. The mesh is created after the features that register topics.
type queryTransport struct{ *shared }

func (t queryTransport) Call(ctx context.Context, to peer.ID, method string, body []byte) ([]byte, error) {
	return t.mesh.Call(ctx, to, method, body)
}

func (t queryTransport) RTT(id peer.ID) time.Duration { return t.mesh.RTT(id) }

func (t queryTransport) IsUnresponsive(id peer.ID) bool { return t.tunnels.IsUnresponsive(id) }
