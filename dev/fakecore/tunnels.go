package fakecore

import (
	"time"

	"weft/peer"
)

// Tunnels stands in for what tunnel.Manager knows about the other hosts. In the zero value, no tunnel has received a
// packet, and no host is unresponsive.
type Tunnels struct {
	Unresponsive map[peer.ID]bool
	ReceivedAgo  time.Duration // when every tunnel last received a packet
}

func (t Tunnels) IsUnresponsive(id peer.ID) bool            { return t.Unresponsive[id] }
func (t Tunnels) LastReceive(peer.ID) (time.Duration, bool) { return t.ReceivedAgo, t.ReceivedAgo > 0 }
