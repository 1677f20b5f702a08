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
	members  *members
	sessions *sessions
	syncer   *syncer
	gossip   *gossip
	outbox   *outbox
}

// joinAttempt describes the client's part of one join.
type joinAttempt struct {
	addrs    []netip.AddrPort
	want     peer.ID       // the expected host; zero: any
	onAnswer func(peer.ID) // optional; see joinAny

	// syncTimeout limits the whole join. Within it, opening the session and joining gossip have limits of their own.
	openTimeout, gossipTimeout time.Duration
}

// joinKnown joins a known host at one of the addresses. Such a host is redialled soon, so the timeouts are short.
func (j *joins) joinKnown(ctx context.Context, id peer.ID, addrs ...netip.AddrPort) error {
	_, err := j.join(ctx, joinAttempt{addrs: addrs, want: id, openTimeout: dialTimeout, gossipTimeout: dialTimeout})
	return err
}

// joinAny joins whichever host answers at one of the addresses. onAnswer is called with the host's ID before the tunnel
// is created, which can be slow. The ID is returned even on error, if known.
func (j *joins) joinAny(ctx context.Context, onAnswer func(peer.ID), addrs ...netip.AddrPort) (peer.ID, error) {
	return j.join(ctx, joinAttempt{
		addrs:         addrs,
		onAnswer:      onAnswer,
		openTimeout:   syncTimeout,
		gossipTimeout: joinTimeout,
	})
}

// join connects to a host, syncs oplogs, creates the tunnel and joins gossip through it. The host's ID is returned even
// on error, if known.
func (j *joins) join(ctx context.Context, attempt joinAttempt) (peer.ID, error) {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()

	dialCtx, cancelDial := j.members.withTimeout(ctx, attempt.openTimeout, attempt.want)
	defer cancelDial()
	l, err := j.sessions.openLink(dialCtx, purposeJoin, attempt.want, attempt.addrs...)
	if err != nil {
		return peer.ID{}, err
	}

	// The link must outlive dialCtx.
	l.bindTo(ctx)
	defer l.close()
	if attempt.onAnswer != nil {
		attempt.onAnswer(l.id)
	}

	// The client initiates the WireGuard handshake. runClientSync calls connect only after the server has added this
	// host to its device, so the first packet is not dropped. It waits up to joinTimeout for that.
	connect := func() error { return j.connectTunnel(ctx, l, l.sess.RemoteAddr(), asClient) }
	newEntries, err := j.syncer.runClientSync(ctx, l, joinTimeout, connect)
	if err != nil {
		return l.id, fmt.Errorf("join %v: %w", l.id, err)
	}

	// The tunnel now exists, so gossip can run through it.
	ctx, cancel = j.members.withTimeout(ctx, attempt.gossipTimeout, l.id)
	defer cancel()
	if err := j.gossip.join(ctx, l.id); err != nil {
		return l.id, fmt.Errorf("join %v: %w", l.id, err)
	}

	j.counters.add("joins")
	j.log.Info("connected to a peer", "peer", l.id, "nickname", l.rec.Nickname, "endpoint", l.sess.RemoteAddr())
	// The other members may not have what this peer has brought, such as its own oplog.
	j.outbox.forward(newEntries)
	return l.id, nil
}

// serve is the server's part of a join, after the hellos. It syncs the oplogs, creates its side of the tunnel, and
// sends msgReady, on which the client creates the other side. The body of msgReady is a Refusal, which is zero for
// success.
func (j *joins) serve(ctx context.Context, l *link) error {
	syncTurn := j.syncer.schedule.newTurn(l, asServer)
	newEntries, err := j.syncer.syncLogs(ctx, l, syncTurn)
	// The rest of the join needs no bandwidth.
	syncTurn.end()
	if err != nil {
		return err
	}

	// The TCP source port is ephemeral. Assume that the peer's WireGuard port equals its join port, which holds unless
	// a NAT translates it.
	observed := netip.AddrPortFrom(l.sess.RemoteAddr().Addr(), l.rec.joinPort(j.opts.Port))
	if err := j.connectTunnel(ctx, l, observed, asServer); err != nil {
		_ = l.write(msgReady, Refusal{RefusedBusy, err.Error()}.encode())
		return err
	}

	j.counters.add("joins_served")
	j.log.Info("a peer is connecting", "peer", l.id, "nickname", l.rec.Nickname, "endpoint", l.sess.RemoteAddr())
	j.outbox.forward(newEntries)
	// An earlier attempt from this address may have been refused, and that notice is now obsolete.
	j.clearNotice("refused-host " + l.sess.RemoteAddr().Addr().String())

	// If this host was once refused as a clone, that is over too, since the client has accepted it. A successful dial
	// would also clear the warning, but this host may have no reason to dial again.
	j.members.setCloneNotice("")
	return l.write(msgReady, Refusal{}.encode())
}

// connectTunnel has the router create the tunnel to the link's host. observed is that host's WireGuard endpoint as seen
// from here. The client initiates the WireGuard handshake.
func (j *joins) connectTunnel(ctx context.Context, l *link, observed netip.AddrPort, isClient bool) error {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	// A session through the tunnel comes from a control address, which is no endpoint.
	if l.viaTunnel {
		observed = netip.AddrPort{}
	}

	j.mu.Lock()
	rec := l.rec
	// A newer record may have arrived since the hello.
	if h := j.members.hosts[l.id]; h != nil && isNewer(h.rec, rec) {
		rec = h.rec
	}
	j.mu.Unlock()

	if err := j.opts.Tunnel.Connect(ctx, rec, observed, isClient); err != nil {
		return fmt.Errorf("create the tunnel: %w", err)
	}
	return nil
}
