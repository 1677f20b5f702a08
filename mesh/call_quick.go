package mesh

import (
	"context"
	"encoding/binary"
	"errors"
	"net/netip"
	"os"
	"time"

	"weft/mesh/session"
	"weft/peer"
)

// A quick call takes two round trips instead of five, because the first message of the handshake carries it: see
// session.Dialer.Request. Its request is a sequence number u64 and the body of a msgCall, and a msgReply follows.
//
// It replaces the hellos only if they would tell neither side anything that bears on admission: both hosts know each
// other as members, by the boot nonces that they run with, and have the same Genesis. Otherwise the server declines,
// and the client opens an ordinary session, which admits or refuses it as usual.

// seqLen is the size of a quick call's sequence number.
const seqLen = 8

// tryQuickCall sends an RPC inside the first message of the session handshake, which saves round trips. It returns
// session.ErrDeclined if the call needs an ordinary session, in which case the handler has not run.
func (c *calls) tryQuickCall(ctx context.Context, to peer.ID, call []byte) ([]byte, error) {
	rec, genesis, ok := c.lookUpMember(to)
	if !ok || !rec.Has(FeatureQuickCalls) || seqLen+len(call) > session.MaxRequest {
		return nil, session.ErrDeclined
	}

	conn, rtt, err := c.sessions.dialTCP(ctx, to, c.members.tunnelJoinAddr(to))
	if err != nil {
		return nil, err
	}
	defer conn.Close()

	// From here on, an eviction closes the connection. One that came during the dial is caught by the check, which
	// reads only the link's record. The ordinary session then reports the refusal.
	conn.setPeer(to)
	if c.sessions.checkMembership(&link{rec: rec}) != nil {
		return nil, session.ErrDeclined
	}

	// The handshake succeeds only if both hosts agree on the mesh and on each other's boot nonces, which change
	// whenever a router restarts. So a request cannot be replayed after a restart. Until then, the server recognizes a
	// replay by its sequence number.
	server := session.Known{Key: rec.Join, Context: quickContext(c.bootNonce, rec.BootNonce, genesis)}
	request := append(binary.BigEndian.AppendUint64(nil, c.lastSeq.Add(1)), call...)
	sentAt := time.Now()
	s, err := c.sessions.handshakeDialer(rtt).Request(ctx, conn, server, request)
	if err != nil {
		return nil, err
	}
	// The dial and the handshake each took one round trip, perhaps with a delay, so the shorter is the better measure.
	c.members.recordRTT(to, min(rtt, time.Since(sentAt)))

	defer context.AfterFunc(ctx, func() { _ = s.Close() })()
	return readReply(ctx, s)
}

// lookUpMember returns the record of a host and the encoded Genesis. ok is false unless the host belongs to the mesh,
// and this host knows which mesh that is.
func (c *calls) lookUpMember(id peer.ID) (rec Record, genesis []byte, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	h := c.members.hosts[id]
	if h == nil || !c.members.isMemberLocked(h.rec) || c.members.genesis.IsZero() {
		return Record{}, nil, false
	}
	genesis, err := c.members.genesis.MarshalBinary()
	return h.rec, genesis, err == nil
}

// quickContext is the client's boot nonce 8 | the server's 8 | Genesis.
func quickContext(client, server uint64, genesis []byte) []byte {
	b := binary.BigEndian.AppendUint64(nil, client)
	b = binary.BigEndian.AppendUint64(b, server)
	return append(b, genesis...)
}

// quickCall is the server's state of a connection that may bring a quick call.
type quickCall struct {
	calls *calls
	conn  *trackedConn
	from  netip.Addr

	callerRecord Record // of the caller
	admitted     bool
	call         []byte
}

// knownCaller returns the member from whose tunnel the connection comes.
func (q *quickCall) knownCaller() (session.Known, bool) {
	id := idOfControlAddr(q.from)
	if q.from != q.calls.controlAddr(id) {
		return session.Known{}, false
	}

	rec, genesis, ok := q.calls.lookUpMember(id)
	q.callerRecord = rec
	return session.Known{
		Key:     rec.Join,
		Context: quickContext(rec.BootNonce, q.calls.bootNonce, genesis),
		Admit:   func(request []byte) bool { return q.admit(request) && !q.isAbandoned() },
	}, ok
}

// isAbandoned reports whether the caller has already closed the connection. The kernel queues requests while this
// process is stopped or overloaded, and their callers may have turned to another host long ago. A caller sends nothing
// after its request, so the read can only time out or find the end. The handshake resets the deadline.
func (q *quickCall) isAbandoned() bool {
	// With a deadline in the past, Read would not look at the connection.
	_ = q.conn.SetReadDeadline(time.Now().Add(time.Millisecond))
	_, err := q.conn.Read(make([]byte, 1))
	return !errors.Is(err, os.ErrDeadlineExceeded)
}

// admit accepts an authenticated request, unless it is a replay or its sender has just been evicted.
func (q *quickCall) admit(request []byte) bool {
	if len(request) < seqLen {
		return false
	}

	id := q.callerRecord.ID()
	// From here on, an eviction closes the connection.
	q.conn.setPeer(id)

	q.calls.mu.Lock()
	defer q.calls.mu.Unlock()
	// The caller may have restarted or been evicted since knownCaller looked it up.
	h := q.calls.members.hosts[id]
	if h == nil || h.rec.BootNonce != q.callerRecord.BootNonce || !q.calls.members.isMemberLocked(h.rec) {
		return false
	}

	q.admitted = h.quickCalls.accept(q.callerRecord.BootNonce, binary.BigEndian.Uint64(request))
	q.call = request[seqLen:]
	return q.admitted
}

// serve answers the admitted call.
func (q *quickCall) serve(ctx context.Context, s *session.Session) {
	l := &link{
		sess:      s,
		conn:      q.conn,
		id:        q.callerRecord.ID(),
		rec:       q.callerRecord,
		purpose:   purposeCall,
		viaTunnel: true,
		rtt:       q.calls.members.latestRTT(q.callerRecord.ID()),
		unbind:    context.AfterFunc(ctx, func() { _ = s.Close() }),
	}
	defer l.close()

	if err := q.calls.runHandler(ctx, l, q.call); err != nil && ctx.Err() == nil {
		q.calls.log.Debug("session ended", "purpose", l.purpose.String(), "peer", l.id, "err", err)
	}
}

// replayWindow remembers the latest sequence numbers from one start of a host (RFC 4303, section 3.4.3).
type replayWindow struct {
	nonce   uint64
	highest uint64
	seen    uint64 // bit i: highest-i has been accepted
}

// accept reports whether a number is new. One that is 64 or more behind the highest is not.
func (w *replayWindow) accept(nonce, seq uint64) bool {
	if nonce != w.nonce {
		*w = replayWindow{nonce: nonce}
	}

	if seq > w.highest {
		w.seen <<= seq - w.highest
		w.highest = seq
	}

	// For a number behind the window, the shift yields zero.
	bit := uint64(1) << (w.highest - seq)
	fresh := bit != 0 && w.seen&bit == 0
	w.seen |= bit
	return fresh
}
