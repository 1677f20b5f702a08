package mesh

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"weft/peer"
)

// joinTimeout limits each step of a join after the oplog sync: creating the tunnel, and joining gossip.
const joinTimeout = 20 * time.Second

// joins establishes peers: it syncs oplogs, creates the tunnel and joins gossip through it.
type joins struct {
	*shared
	members   *members
	sessions  *sessions
	exchanges *exchanges
	gossip    *gossip
	outbox    *outbox
}

// join connects to the host at one of the addresses, syncs oplogs, creates the tunnel and joins gossip
// through it. want is the expected host, or zero for any. met, if not nil, is called with the host's ID
// before the tunnel is created, which can be slow. The ID is returned even on error, if known.
func (j *joins) join(ctx context.Context, want peer.ID, met func(peer.ID), addrs ...netip.AddrPort) (peer.ID, error) {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()

	opening := syncTimeout
	gossip := joinTimeout
	// A known host is redialled soon, so use short timeouts.
	if !want.IsZero() {
		opening, gossip = dialTimeout, dialTimeout
	}

	soon, done := j.members.withTimeout(ctx, opening, want)
	defer done()
	l, err := j.sessions.open(soon, purposeJoin, want, addrs...)
	if err != nil {
		return peer.ID{}, err
	}
	l.bindTo(ctx)
	defer l.close()
	if met != nil {
		met(l.id)
	}

	// request calls connect only after the server has added this host to its WireGuard device. The server therefore
	// does not drop the first handshake, which this side initiates.
	connect := func() error { return j.connect(ctx, l, l.s.RemoteAddr(), true) }
	news, err := j.exchanges.request(ctx, l, joinTimeout, connect)
	if err != nil {
		return l.id, fmt.Errorf("join %v: %w", l.id, err)
	}

	ctx, cancel = j.members.withTimeout(ctx, gossip, l.id)
	defer cancel()
	if err := j.gossip.join(ctx, l.id); err != nil {
		return l.id, fmt.Errorf("join %v: %w", l.id, err)
	}

	j.count.add("joins")
	j.log.Info("joined", "peer", l.id, "nickname", l.rec.Nickname, "endpoint", l.s.RemoteAddr())
	j.outbox.forward(news)
	return l.id, nil
}

// serve is the server's part of join.
func (j *joins) serve(ctx context.Context, l *link) error {
	syncTurn := j.exchanges.schedule.turn(l, false)
	news, err := j.exchanges.exchange(ctx, l, syncTurn)
	// The rest of the join needs no bandwidth.
	syncTurn.end()
	if err != nil {
		return err
	}

	// The TCP source port is ephemeral. Assume that the peer's WireGuard port equals its join port, which holds unless
	// a NAT translates it.
	seen := netip.AddrPortFrom(l.s.RemoteAddr().Addr(), l.rec.joinPort(j.o.Port))
	if err := j.connect(ctx, l, seen, false); err != nil {
		_ = l.write(msgReady, Refusal{RefusedBusy, err.Error()}.encode())
		return err
	}

	j.count.add("joins_served")
	j.log.Info("host is joining", "peer", l.id, "nickname", l.rec.Nickname, "endpoint", l.s.RemoteAddr())
	j.outbox.forward(news)
	j.notice("in "+l.s.RemoteAddr().Addr().String(), "")

	// The client has accepted this instance, so it does not take it for a clone. This host may never dial again.
	j.mu.Lock()
	wasRefused := j.members.cloneNotice != ""
	j.members.cloneNotice = ""
	j.unlock(wasRefused)
	return l.write(msgReady, Refusal{}.encode())
}

// connect asks the router for the tunnel.
func (j *joins) connect(ctx context.Context, l *link, observed netip.AddrPort, begin bool) error {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	if l.inside {
		observed = netip.AddrPort{}
	}

	j.mu.Lock()
	rec := l.rec
	// A newer record may have arrived since the hello.
	if h := j.members.hosts[l.id]; h != nil && fresher(h.rec, rec) {
		rec = h.rec
	}
	j.mu.Unlock()

	if err := j.o.Tunnel.Connect(ctx, rec, observed, begin); err != nil {
		return fmt.Errorf("create the tunnel: %w", err)
	}
	return nil
}
