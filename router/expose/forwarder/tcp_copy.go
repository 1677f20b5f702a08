package forwarder

import (
	"context"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/sockfd"
	"weft/internal/wait"
)

const (
	// spliceAfter is how many bytes one direction of a connection carries before it is spliced.
	spliceAfter = 1 << 20

	// lastAnswerTime is how long a peer may still read, once the data that it sends can no longer be passed on.
	lastAnswerTime = 5 * time.Second

	// stateGone is the TCP state after a reset, a timeout, or the FINs of both ends. Package unix has the kernel's
	// TCP_CLOSE only under this name.
	stateGone = unix.BPF_TCP_CLOSE
)

// A side is one half of a forwarded connection: the socket that leads to the client, or the one to the server.
type side struct {
	*net.TCPConn
	complete atomic.Bool // the other side has sent a FIN, and all of its data has been written to this one
}

// copyBothWays forwards all of each side's data, and then its kind of end: a FIN or a reset. The two peers therefore
// see what they would on a direct connection. It closes both sides before it returns, immediately if ctx is canceled.
func copyBothWays(ctx context.Context, a, b *side) {
	closeBoth := func() {
		a.close()
		b.close()
	}
	defer closeBoth()
	defer context.AfterFunc(ctx, closeBoth)()

	var otherDirection sync.WaitGroup
	otherDirection.Go(func() { copyOneWay(ctx, a, b) })
	copyOneWay(ctx, b, a)
	otherDirection.Wait()
}

// copyOneWay forwards one stream and its end. It stops the copy in the other direction by closing that one's source.
func copyOneWay(ctx context.Context, to, from *side) {
	copied, err := copyStream(to, from.TCPConn)
	switch {
	case err == nil && from.complete.Load():
		// Both streams are complete, and the kernel delivers what is still queued.
		from.Close()
		to.Close()
		return
	case err == nil:
		halfClose(to, from, copied)
	case to.info().State == stateGone:
		// A server may answer and close during an upload, so the other direction must still forward that answer.
		// Without the timer, it could wait forever for a client that reads nothing until its upload is done.
		time.AfterFunc(lastAnswerTime, from.close)
		return
	}

	// The sender is gone. A reset would discard the data that the receiver has not acknowledged yet. No event signals
	// that acknowledgment, so it takes polling.
	for pause := time.Millisecond; to.isSending() && ctx.Err() == nil; pause = min(2*pause, time.Second) {
		_ = wait.Sleep(ctx, pause)
	}
	to.close()
}

// halfClose forwards the FIN that from has received after the copied bytes. The other direction may still carry a
// reply, so it then waits until from is closed, or a keep-alive finds that its peer is gone.
func halfClose(to, from *side, copied int64) {
	raw, _ := from.SyscallConn() // it fails only for nil

	// The callback runs again at each change of the socket's state. Read fails only when from is closed.
	_ = raw.Read(func(uintptr) (done bool) {
		// Linux reports a reset only once, so the read returns EOF if a write has taken the error. A real FIN differs
		// in that it counts as a received byte.
		info := from.info()
		sentFIN := info.State != stateGone || info.Bytes_received > uint64(copied)
		if sentFIN && !to.complete.Swap(true) {
			_ = to.CloseWrite() // it may be gone already
		}
		return info.State == stateGone
	})
}

// close closes a side. If its stream is truncated, it sends a reset, so that the peer does not take it for complete.
func (s *side) close() {
	if !s.complete.Load() {
		_ = s.SetLinger(0) // it may be closed already
	}
	s.Close()
}

// isSending reports whether data waits for a peer that still responds. A silent peer does not count, because a request
// that its client has aborted must not arrive minutes later, at the end of an outage.
func (s *side) isSending() bool {
	const mostUnanswered = 3 // retransmissions or probes: about 3 s on a LAN
	info := s.info()
	responds := info.State != stateGone && info.Retransmits+info.Probes <= mostUnanswered
	return responds && info.Unacked+info.Notsent_bytes > 0
}

// info returns the kernel's view of the connection. It is unavailable only after Close, which counts as stateGone.
func (s *side) info() *unix.TCPInfo {
	info := &unix.TCPInfo{State: stateGone}
	_ = sockfd.Do(s, func(fd int) (err error) {
		info, err = unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		return err
	})
	return info
}

// copyStream copies until EOF, through shared buffers at first, and with splice(2) once the stream has proved long.
//
// Splicing halves the CPU time of a bulk transfer, but holds a pipe of 1 MiB even while the connection is idle. Those
// pipes count against fs.pipe-user-pages-soft, which root shares with root in containers.
func copyStream(to io.Writer, from *net.TCPConn) (copied int64, err error) {
	receive := newReceiveFunc(from)
	for copied < spliceAfter {
		buf, n, err := receive()
		if err != nil {
			return copied, err
		}
		if n > 0 {
			_, err = to.Write(buf[:n])
		}
		sharedBuffers.Put(buf)
		if err != nil || n == 0 {
			return copied, err
		}
		copied += int64(n)
	}

	// Between two TCP connections, io.Copy uses splice(2).
	spliced, err := io.Copy(to, from)
	return copied + spliced, err
}
