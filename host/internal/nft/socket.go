package nft

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"weft/internal/sockfd"
)

// The limits of each socket. Only tests change them.
var (
	// requestTimeout ends a request with an error that matches [os.ErrDeadlineExceeded]. The library awaits a reply to
	// each message of a transaction, but the kernel sends only one if it lacks nftables or memory.
	requestTimeout = 30 * time.Second
	// bufferSize must hold a transaction, which goes out as one message, and its replies. In a user namespace,
	// net.core.wmem_max and net.core.rmem_max cap it.
	bufferSize = 32 << 20
)

// NewConn returns an nftables client that opens a socket per request, by default in the calling thread's network
// namespace. Each request has a deadline.
func NewConn(options ...nftables.ConnOption) *nftables.Conn {
	options = append(slices.Clip(options), nftables.WithSockOptions(Prepare))
	c, _ := nftables.New(options...) // only a lasting one can fail
	return c
}

// Prepare sets a new socket's deadline and grows its buffers.
func Prepare(c *netlink.Conn) error {
	// For each datagram of a dump, the kernel walks a set from its start, so large datagrams are much faster. It makes
	// them as large as the largest buffer that the socket has received into, up to 32 KiB, and the library's buffer has
	// only 4 KiB. So receive one acknowledgement into a larger buffer.
	noop := netlink.Message{Header: netlink.Header{Type: netlink.Noop, Flags: netlink.Request | netlink.Acknowledge}}
	if _, err := c.Send(noop); err != nil {
		return err
	}
	ack := make([]byte, 32<<10)
	err := sockfd.Do(c, func(fd int) error {
		_, _, err := unix.Recvfrom(fd, ack, unix.MSG_DONTWAIT)
		return err
	})
	return errors.Join(err, setLimits(c))
}

// setLimits starts the deadline and sets the sizes of the buffers.
func setLimits(c *netlink.Conn) error {
	deadline := time.Now().Add(requestTimeout)
	return errors.Join(c.SetDeadline(deadline), c.SetReadBuffer(bufferSize), c.SetWriteBuffer(bufferSize))
}

// Socket is an nftables socket that stays open between requests, even after a timeout. It is not safe for concurrent
// use.
type Socket struct {
	conn        *nftables.Conn
	netlinkConn *netlink.Conn // of conn
}

// Open opens a Socket, by default in the calling thread's network namespace.
func Open(options ...nftables.ConnOption) (*Socket, error) {
	s := new(Socket)
	saveNetlinkConn := func(c *netlink.Conn) error {
		s.netlinkConn = c
		return nil
	}
	options = append(slices.Clip(options), nftables.AsLasting(), nftables.WithSockOptions(Prepare, saveNetlinkConn))
	var err error
	if s.conn, err = nftables.New(options...); err != nil {
		return nil, fmt.Errorf("open nftables: %w", err)
	}
	return s, nil
}

// Close closes the socket.
func (s *Socket) Close() error { return s.conn.CloseLasting() }

// Conn returns a client for one transaction or one series of reads, whose deadline starts now.
func (s *Socket) Conn() *nftables.Conn {
	s.prepareRequest()
	return s.conn
}

// prepareRequest renews the deadline, applies sysctls that have been raised since the last request, and discards the
// replies that the library has left unread after an error.
func (s *Socket) prepareRequest() {
	// Both fail only if the socket is closed, which the request then reports.
	_ = setLimits(s.netlinkConn)
	_, _ = s.drainReplies()
}

// drainReplies discards the queued replies without blocking. rejected is the first error that the kernel has reported
// in them, and err a failure to read them.
func (s *Socket) drainReplies() (rejected, err error) {
	// Only the start of each datagram is read: its header, and in an error message the negated errno, which is 0 for an
	// acknowledgement.
	var reply [unix.SizeofNlMsghdr + 4]byte
	err = sockfd.Do(s.netlinkConn, func(fd int) (err error) {
		// ENOBUFS only says that some replies were lost. EAGAIN ends the loop once the queue is empty.
		for err == nil || err == unix.ENOBUFS || err == unix.EINTR {
			var n int
			n, _, err = unix.Recvfrom(fd, reply[:], unix.MSG_DONTWAIT)
			kind, code := binary.NativeEndian.Uint16(reply[4:]), binary.NativeEndian.Uint32(reply[unix.SizeofNlMsghdr:])
			if err == nil && rejected == nil && n == len(reply) && kind == unix.NLMSG_ERROR && code != 0 {
				rejected = unix.Errno(-int32(code))
			}
		}
		return err
	})
	if errors.Is(err, unix.EAGAIN) {
		err = nil
	}
	return rejected, err
}

// Flush commits the transaction that conn has queued. The library returns an error for each message that has failed
// or has no reply; Flush returns each distinct error once, and a timeout only if the kernel has reported nothing else.
func Flush(conn *nftables.Conn) error {
	err := conn.Flush()
	if errors.Is(err, unix.EMSGSIZE) || errors.Is(err, unix.ENOBUFS) {
		return tooLargeError{err}
	}

	var distinct []error
	for _, e := range flattenErrors(err) {
		seen := slices.ContainsFunc(distinct, func(d error) bool { return d.Error() == e.Error() })
		followsError := len(distinct) > 0 && errors.Is(e, os.ErrDeadlineExceeded)
		if !seen && !followsError {
			distinct = append(distinct, e)
		}
	}
	return errors.Join(distinct...)
}

// flattenErrors returns the errors that have been joined in err, in order.
func flattenErrors(err error) []error {
	var joined interface{ Unwrap() []error }
	if !errors.As(err, &joined) {
		if err == nil {
			return nil
		}
		return []error{err}
	}

	var all []error
	for _, e := range joined.Unwrap() {
		all = append(all, flattenErrors(e)...)
	}
	return all
}

// tooLargeError means that a transaction or its replies exceed the socket's buffers. Splitting the transaction would
// let packets see a partial firewall.
type tooLargeError struct{ cause error }

func (e tooLargeError) Error() string {
	return "the transaction does not fit the socket buffers, which net.core.wmem_max and net.core.rmem_max limit: " +
		e.cause.Error()
}

func (e tooLargeError) Unwrap() error { return e.cause }

// Hint returns the suggested remedy.
func (tooLargeError) Hint() string {
	return "on the machine that runs this container, raise net.core.wmem_max and net.core.rmem_max to 33554432"
}

// repliesLost reports whether the kernel may have committed a transaction despite this error.
func repliesLost(err error) bool {
	return errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, unix.ENOBUFS)
}
