package mesh

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"weft/mesh/session"
	"weft/peer"
)

// sessions opens sessions with other hosts and decides which hosts to admit.
type sessions struct {
	*shared
	members *members
	writer  *writer
	disk    *diskQueue
	conns   *connTracker
	// cloneCheckRate limits the probes for a host's previous instance, per source that causes them.
	cloneCheckRate *rateLimit
	dialWindow     dialWindow
}

// These are the values of a parameter isClient. The client is the side that has dialled.
const (
	asClient = true
	asServer = false
)

// link is a session together with what its hellos say about the peer. Once the responses have been exchanged, both
// sides are identified and have accepted each other.
type link struct {
	sess          *session.Session
	conn          *trackedConn // the connection that sess uses
	id            peer.ID
	rec           Record
	rawRecord     []byte // rec as signed
	purpose       purpose
	viaTunnel     bool                      // the peer is at its control address
	rtt           time.Duration             // as measured by the handshake
	bytesInFlight int                       // written since the last read
	lastProgress  atomic.Pointer[time.Time] // when a message was last sent or received; nil: never
	unbind        func() bool               // keeps the context from closing the link; see bindTo
}

const (
	// linkTimeout is the idle timeout during a sync.
	linkTimeout = 10 * time.Second
	// minSpeed is the minimum throughput of a sync, in bytes per second.
	minSpeed = 4 << 10
	// dialTimeout is below redialInterval, so that a host that drops packets is redialled as often as one that refuses.
	dialTimeout = redialInterval - redialTick
	// handshakeTimeout limits each side's handshake.
	handshakeTimeout = 5 * time.Second
)

// extCreator is an extension of the hello: the creator's nickname, for the text of a refusal.
const extCreator uint8 = 1

func (l *link) rateLimitKey() netip.Addr {
	return rateLimitKey(l.sess.RemoteAddr().Addr(), l.viaTunnel)
}

func (l *link) close() {
	l.unbind()
	_ = l.sess.Close()
}

// bindTo makes the link close when ctx is cancelled, and detaches it from its previous context.
func (l *link) bindTo(ctx context.Context) {
	l.unbind()
	l.unbind = context.AfterFunc(ctx, func() { _ = l.sess.Close() })
}

func (l *link) write(t msgType, b []byte) error {
	l.bytesInFlight += len(b)
	l.extendDeadline(linkTimeout)
	err := l.sess.WriteMsg(append([]byte{byte(t)}, b...))
	if err == nil {
		l.recordProgress()
	}
	return err
}

// read returns the next message, which must have one of the wanted types.
func (l *link) read(limit int, want ...msgType) (t msgType, b []byte, err error) {
	l.extendDeadline(linkTimeout)
	t, b, err = readMsg(l.sess, limit, want...)
	l.bytesInFlight = 0
	if err == nil {
		l.recordProgress()
	}
	return t, b, err
}

func (l *link) recordProgress() { l.lastProgress.Store(new(time.Now())) }

func (l *link) idleTime() time.Duration {
	return time.Since(*cmp.Or(l.lastProgress.Load(), &time.Time{}))
}

// isStalled reports whether the other side may have abandoned a sync.
func (l *link) isStalled() bool { return l.idleTime() >= staleAfter+2*min(l.rtt, maxRTT) }

// extendDeadline sets the deadline to d from now, and later if the link is slow or much was sent.
func (l *link) extendDeadline(d time.Duration) {
	_ = l.sess.SetDeadline(time.Now().Add(scaleTimeout(d, l.rtt) + time.Duration(l.bytesInFlight)*time.Second/minSpeed))
}

func readMsg(s *session.Session, limit int, want ...msgType) (msgType, []byte, error) {
	b, err := s.ReadMsg(limit)
	if err != nil {
		return 0, nil, err
	}

	if len(b) == 0 || !slices.Contains(want, msgType(b[0])) {
		return 0, nil, fmt.Errorf("read message: unexpected type in %d bytes", len(b))
	}
	return msgType(b[0]), b[1:], nil
}

// openLink dials the addresses, authenticates, and exchanges hellos and responses. It starts the next attempt when
// one fails or after a short delay, and returns the first link that succeeds, or else the most useful error.
// A different host may answer at an address, since sites can share private ranges. want is the expected host,
// or zero for any host but this one.
func (ss *sessions) openLink(ctx context.Context, kind purpose, want peer.ID, addrs ...netip.AddrPort) (*link, error) {
	if len(addrs) == 0 {
		return nil, errors.New("dial: no known address")
	}

	attemptsCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		i   int
		l   *link
		err error
	}
	results := make(chan result, len(addrs))
	nextAttempt := time.NewTimer(0)
	defer nextAttempt.Stop()
	errs := make([]error, len(addrs))
	started := 0

	for finished := 0; finished < len(addrs); {
		select {
		case <-nextAttempt.C:
			// The attempts overlap, as in Happy Eyeballs (RFC 8305), so that a dead address delays the next by only 250
			// ms.
			if i := started; i < len(addrs) {
				started++
				go func() {
					l, err := ss.openLinkAt(attemptsCtx, kind, want, addrs[i])
					results <- result{i, l, err}
				}()
				nextAttempt.Reset(250 * time.Millisecond)
			}
		case attempt := <-results:
			finished++
			errs[attempt.i] = attempt.err
			if attempt.err != nil {
				nextAttempt.Reset(0)
				continue
			}

			// The link must outlive attemptsCtx. The other attempts are cancelled and awaited, and closed if they have
			// succeeded too.
			attempt.l.bindTo(ctx)
			cancel()
			for range started - finished {
				if late := <-results; late.err == nil {
					late.l.close()
				}
			}
			return attempt.l, nil
		}
	}

	return nil, slices.MinFunc(errs, func(a, b error) int { return cmp.Compare(errorRank(a), errorRank(b)) })
}

// openLinkAt is one attempt of openLink.
func (ss *sessions) openLinkAt(ctx context.Context, kind purpose, want peer.ID, addr netip.AddrPort) (*link, error) {
	l, err := ss.dialSession(ctx, kind, want, addr)
	if err != nil {
		return nil, err
	}

	err = ss.clientHello(ctx, l)
	err = markEviction(err, l.id)
	if err == nil && !want.IsZero() && l.id != want {
		err = &otherHostError{addr, l.id}
	}
	if err != nil {
		l.close()
		return nil, err
	}
	return l, nil
}

// dialTCP opens a TCP connection, and returns its RTT. want is the expected host, or zero.
func (ss *sessions) dialTCP(
	ctx context.Context,
	want peer.ID,
	addr netip.AddrPort,
) (*trackedConn, time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, scaleTimeout(dialTimeout, ss.members.latestRTT(want)))
	defer cancel()

	dialStart := time.Now()
	conn, err := ss.conns.dial(ctx, ss.opts.Network, addr, "")
	// A context from withTimeout reports its expiry only as the cause.
	if errors.Is(err, context.Canceled) && errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
		err = context.DeadlineExceeded
	}
	if err != nil {
		return nil, 0, dialError(err)
	}

	// The kernel's measurement excludes retransmissions. The duration of the dial is the fallback.
	rtt := cmp.Or(tcpRTT(conn.Conn), time.Since(dialStart))
	ss.members.recordConnectRTT(want, rtt)
	return conn, rtt, nil
}

// dialSession opens an encrypted session with any host at an address that has the secret.
func (ss *sessions) dialSession(ctx context.Context, kind purpose, want peer.ID, addr netip.AddrPort) (*link, error) {
	conn, rtt, err := ss.dialTCP(ctx, want, addr)
	if err != nil {
		return nil, err
	}

	var counted net.Conn = conn
	// The dialler starts no further joins while enough are connected.
	if kind == purposeJoin {
		counted = ss.dialWindow.trackConn(conn)
	}

	handshakeStart := time.Now()
	s, err := ss.handshakeDialer(rtt).Client(ctx, counted)
	if err != nil {
		return nil, err
	}

	// The handshake takes two round trips. Either measurement may include a retransmission, so the lower one counts.
	rtt = min(rtt, time.Since(handshakeStart)/2)
	stop := context.AfterFunc(ctx, func() { _ = s.Close() })
	return &link{sess: s, conn: conn, purpose: kind, rtt: rtt, unbind: stop}, nil
}

// handshakeDialer returns the client side of the handshakes for a path with the given RTT.
func (ss *sessions) handshakeDialer(rtt time.Duration) session.Dialer {
	return session.Dialer{
		Identity: ss.opts.Identity,
		Secret:   ss.opts.Secret,
		Timeout:  scaleTimeout(handshakeTimeout, rtt),
	}
}

// otherHostError means that another host than the wanted one has answered.
type otherHostError struct {
	at  netip.AddrPort
	met peer.ID
}

func (e *otherHostError) Error() string { return fmt.Sprintf("found host %v at %v", e.met, e.at) }

// errorRank ranks errors, most useful first. The least useful is that an address is this host's own, which is
// normal for a name that resolves to all hosts.
func errorRank(err error) int {
	switch {
	case refusalCodeOf(err) == RefusedSelf:
		return 2
	case reasonOf(err) == Unreachable:
		return 1
	}
	return 0
}

// refusalCodeOf returns the code of the Refusal that err wraps, or Accepted if there is none.
func refusalCodeOf(err error) RefusalCode {
	if r, ok := errors.AsType[*Refusal](err); ok {
		return r.Code
	}
	return Accepted
}

// dialError adds a readable explanation to a dial error.
func dialError(err error) error {
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("nothing listens there: %w", err)
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("no answer: %w", err)
	}
	return err
}

// reasonOf classifies the error of a join for Target.Reason.
func reasonOf(err error) DialFailure {
	if err == nil {
		return NoReason
	}

	if r, ok := errors.AsType[*Refusal](err); ok {
		switch r.Code {
		case RefusedClone:
			// This host is the clone only if the peer refused it. A local refusal means that the peer is the clone, and
			// counts as OtherReason.
			if _, isLocal := errors.AsType[*localRefusal](err); !isLocal {
				return Clone
			}
		case RefusedGenesis:
			return OtherMesh
		case RefusedEvicted:
			// The code also covers a host whose secret is out of date.
			return WrongSecret
		case RefusedRange:
			return OtherRange
		case RefusedFull:
			return MeshFull
		}
		return OtherReason
	}

	var opErr *net.OpError
	var dnsErr *net.DNSError
	switch {
	case errors.Is(err, session.ErrWrongSecret):
		return WrongSecret
	case errors.Is(err, session.ErrVersion):
		return OtherProto
	case errors.Is(err, session.ErrNotWeft):
		return NotWeft
	case errors.As(err, &opErr), errors.As(err, &dnsErr), errors.Is(err, io.EOF),
		errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded):
		return Unreachable
	}
	return OtherReason
}
