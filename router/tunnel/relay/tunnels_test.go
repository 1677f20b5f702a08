package relay

import (
	"context"
	"errors"

	"weft/peer"
)

// fakeTunnels implements Tunnels. In the zero value, every host is a member, and none can be reached.
type fakeTunnels struct {
	direct   func() []Host
	isMember func(peer.ID) bool
	onDial   func()
}

func (f fakeTunnels) Direct() []Host {
	if f.direct == nil {
		return nil
	}
	return f.direct()
}

func (f fakeTunnels) Planned(id peer.ID) bool { return f.isMember == nil || f.isMember(id) }
func (f fakeTunnels) NotifyNewPath()          {}

func (f fakeTunnels) OpenStream(context.Context, peer.ID) (Stream, error) {
	if f.onDial != nil {
		f.onDial()
	}
	return nil, errors.New("connection refused")
}
