package mesh

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"weft/mesh/session"
	"weft/mesh/wire"
	"weft/peer"
)

const (
	maxMethod = 64
	maxBody   = session.MaxMsg - 256

	// callTimeout applies to calls whose context has no deadline. It grows with the RTT.
	callTimeout = 30 * time.Second
)

// CallError is an error returned by the remote host's Handler.
type CallError struct{ Text string }

func (e *CallError) Error() string { return e.Text }

// calls sends RPCs to other routers and serves theirs.
type calls struct {
	*shared
	members  *members
	sessions *sessions
	builtins map[string]func(*link, []byte) ([]byte, error) // built-in RPCs
	lastSeq  atomic.Uint64                                  // the sequence number of the last quick call
}

// Call invokes another host's Handler through the tunnel and returns the reply. Handler errors are returned as
// *CallError. A call to the local host goes directly to its own Handler. If ctx has no deadline, Call times out after
// 30 s, or later if the host is distant. Use WithTimeout for a shorter limit.
func (m *Mesh) Call(ctx context.Context, to peer.ID, method string, body []byte) ([]byte, error) {
	if len(method) == 0 || len(method) > maxMethod || len(body) > maxBody {
		return nil, fmt.Errorf("call %v: method of %d bytes with a body of %d: %w",
			to, len(method), len(body), session.ErrTooBig)
	}

	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = m.WithTimeout(ctx, callTimeout, to)
		defer cancel()
	}
	if to == m.id {
		return m.opts.Handle(ctx, m.id, method, body)
	}

	m.mu.Lock()
	h, name := m.members.hosts[to], m.members.displayNameLocked(to)
	m.mu.Unlock()
	if h == nil {
		return nil, fmt.Errorf("call %v: unknown host", to)
	}

	// A quick call travels in the handshake, which saves three round trips. If it is declined, the handler has not run,
	// so it is safe to repeat the call in an ordinary session.
	reply, err := m.calls.tryQuickCall(ctx, to, encodeCall(method, body))
	if errors.Is(err, session.ErrDeclined) {
		reply, err = m.calls.callInSession(ctx, to, method, body)
	}

	var callErr *CallError
	if err != nil && !errors.As(err, &callErr) {
		// Cancellation closes the connection, and the resulting I/O error would hide the reason.
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		return nil, fmt.Errorf("call %s of %s: %w", method, name, err)
	}
	return reply, err
}

// encodeCall returns the body of a msgCall.
func encodeCall(method string, body []byte) []byte {
	return append(append([]byte{uint8(len(method))}, method...), body...)
}

// callInSession makes a call in an ordinary session, whose hellos also exchange the hosts' records and Genesis values.
func (c *calls) callInSession(ctx context.Context, to peer.ID, method string, body []byte) ([]byte, error) {
	l, err := c.sessions.openLink(ctx, purposeCall, to, c.members.tunnelJoinAddr(to))
	if err != nil {
		return nil, err
	}
	defer l.close()
	if l.id != to {
		return nil, fmt.Errorf("a different host (%v) answered", l.id)
	}

	if err := l.write(msgCall, encodeCall(method, body)); err != nil {
		return nil, err
	}
	return readReply(ctx, l.sess)
}

// readReply waits for the reply to a call. The caller closes the session when ctx ends.
func readReply(ctx context.Context, s *session.Session) ([]byte, error) {
	deadline, _ := ctx.Deadline()
	_ = s.SetDeadline(deadline)
	_, b, err := readMsg(s, session.MaxMsg, msgReply)
	if err != nil {
		return nil, err
	}

	// The first byte is 0 before a result, and 1 before the text of an error.
	if len(b) == 0 {
		return nil, wire.ErrShort
	}
	if b[0] != 0 {
		return nil, &CallError{printableLine(string(b[1:]))}
	}
	return b[1:], nil
}

func (c *calls) serveSession(ctx context.Context, l *link) error {
	_, b, err := l.read(session.MaxMsg, msgCall)
	if err != nil {
		return err
	}
	return c.runHandler(ctx, l, b)
}

// runHandler runs a call's handler and sends the reply. The handler's context is cancelled when the caller disconnects.
func (c *calls) runHandler(ctx context.Context, l *link, call []byte) (err error) {
	// A call is the method's length in one byte, the method and the body.
	request := wire.Reader{Rest: call}
	method := string(request.Take(int(request.U8())))
	if request.Err != nil || method == "" || len(method) > maxMethod {
		c.counters.add("call_malformed")
		return fmt.Errorf("parse call: %w", wire.ErrShort)
	}

	// The handler may take as long as the caller waits, so remove the deadline.
	_ = l.sess.SetDeadline(time.Time{})
	ctx, cancel := context.WithCancel(ctx)
	// The deferred calls run in reverse: closing the link ends the read below, for which wg then waits.
	var wg sync.WaitGroup
	defer wg.Wait()
	defer l.close()
	defer cancel()
	// The caller sends nothing more, so this read returns when it disconnects.
	wg.Go(func() {
		_, _ = l.sess.ReadMsg(0)
		cancel()
	})

	var result []byte
	if builtin := c.builtins[method]; builtin != nil {
		result, err = builtin(l, request.Rest)
	} else {
		result, err = c.opts.Handle(ctx, l.id, method, request.Rest)
	}
	c.counters.add("calls_served")

	// The first byte is 0 before a result, and 1 before the text of an error.
	reply := append([]byte{0}, result...)
	if err != nil {
		reply = append([]byte{1}, printableLine(err.Error())...)
	} else if len(result) > maxBody {
		reply = append([]byte{1}, "the reply is too large"...)
	}
	return l.write(msgReply, reply)
}
