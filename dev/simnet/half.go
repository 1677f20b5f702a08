package simnet

import (
	"io"
	"os"
	"sync"
	"syscall"
	"time"
)

// half is one direction of a stream: its receive buffer and its segments in flight.
type half struct {
	mu        sync.Mutex
	flight    []*segment // in flight, in order
	buf       []byte     // arrived, not read
	size      int        // bytes in flight and buf
	queued    int        // total bytes sent
	delivered int        // how many of those have arrived in order
	acked     int        // how many of those were acknowledged
	fin       bool       // the FIN has arrived
	readErr   error      // set: nothing can be read any more
	sendErr   error      // set: nothing can be written any more
	dead      bool       // the reader or the sender is gone, so segments in flight are dropped

	readBy, writeBy time.Time
	changed         chan struct{} // closed and renewed at each change
}

func newHalf() *half { return &half{changed: make(chan struct{})} }

func (h *half) wakeLocked() {
	close(h.changed)
	h.changed = make(chan struct{})
}

// waitLocked releases mu until something changes or by has passed.
func (h *half) waitLocked(by time.Time) {
	ch := h.changed
	h.mu.Unlock()

	if by.IsZero() {
		<-ch
	} else {
		t := time.NewTimer(time.Until(by))
		select {
		case <-ch:
		case <-t.C:
		}
		t.Stop()
	}

	h.mu.Lock()
}

func past(t time.Time) bool { return !t.IsZero() && !time.Now().Before(t) }

func (h *half) read(b []byte) (int, error) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for {
		switch {
		case h.readErr != nil:
			return 0, h.readErr
		case past(h.readBy):
			return 0, os.ErrDeadlineExceeded
		case len(b) == 0:
			return 0, nil
		case len(h.buf) > 0:
			n := copy(b, h.buf)
			h.buf = h.buf[n:]
			h.size -= n
			h.wakeLocked()
			return n, nil
		case h.fin:
			return 0, io.EOF
		}
		h.waitLocked(h.readBy)
	}
}

// write hands data to send piece by piece, as the window allows.
func (h *half) write(data []byte, send func([]byte)) (int, error) {
	done := 0
	for done < len(data) {
		h.mu.Lock()
		for h.sendErr == nil && !past(h.writeBy) && h.takenLocked() >= streamWindow {
			h.waitLocked(h.writeBy)
		}
		err := h.sendErr
		if err == nil && past(h.writeBy) {
			err = os.ErrDeadlineExceeded
		}
		if err != nil {
			h.mu.Unlock()
			return done, err
		}
		n := min(len(data)-done, streamWindow-h.takenLocked())
		h.size += n
		h.mu.Unlock()

		send(append([]byte(nil), data[done:done+n]...))
		done += n
	}
	return done, nil
}

// takenLocked is how much of the window is in use.
func (h *half) takenLocked() int { return max(h.size, h.queued-h.acked) }

// enqueue adds s to the segments in flight.
func (h *half) enqueue(s *segment) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.queued += len(s.data)
	s.end = h.queued
	h.flight = append(h.flight, s)
}

// arrive delivers s once all earlier segments have arrived, and returns the offset to acknowledge. s may arrive twice.
func (h *half) arrive(s *segment) int {
	h.mu.Lock()
	defer h.mu.Unlock()

	s.received = true
	for len(h.flight) > 0 && h.flight[0].received {
		s = h.flight[0]
		h.flight = h.flight[1:]
		h.delivered = s.end
		switch {
		case s.fin:
			h.fin = true
		case h.dead:
			h.size -= len(s.data)
		default:
			h.buf = append(h.buf, s.data...)
		}
		h.wakeLocked()
	}
	return h.delivered
}

// acknowledge records a cumulative ACK at the sender.
func (h *half) acknowledge(upTo int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.acked = max(h.acked, upTo)
	h.wakeLocked()
}

// settled reports whether s needs no retransmission, because it was acknowledged or one end is gone.
func (h *half) settled(s *segment) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	acknowledged := s.received && h.acked >= s.end
	return h.dead || acknowledged
}

// isDead reports whether the reader or the sender is gone.
func (h *half) isDead() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.dead
}

// abandon discards unsent data, because the sender's host or process has died.
func (h *half) abandon() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dead = true
}

// reset makes both ends of this direction fail immediately.
func (h *half) reset() {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.readErr == nil {
		h.readErr = syscall.ECONNRESET
	}
	if h.sendErr == nil {
		h.sendErr = syscall.EPIPE
	}
	h.wakeLocked()
}

// closeRead is the reader's Close. Later data is dropped, and if sendRST is set, the sender's next write fails.
func (h *half) closeRead(err error, sendRST bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.readErr == nil {
		h.readErr = err
	}
	h.dead = true
	h.buf, h.size = nil, 0
	if sendRST && h.sendErr == nil {
		h.sendErr = syscall.EPIPE
	}
	h.wakeLocked()
}

func (h *half) closeWrite(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.sendErr = err
	h.wakeLocked()
}

func (h *half) setReadDeadline(t time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.readBy = t
	h.wakeLocked()
}

func (h *half) setWriteDeadline(t time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.writeBy = t
	h.wakeLocked()
}
