package simnet

import "time"

// quantum is how many bytes of a stream go before the next stream has its turn.
const quantum = 2 * segmentSize

// uplink is a host's outgoing link, which the streams share: each has its turn. Datagrams
// and acknowledgements are small, and do not wait. It is guarded by Net.mu.
type uplink struct {
	rate  int     // bytes a second; 0: without bounds
	queue []*flow // streams that have something to send, the next one first
}

type flow struct {
	of    *half
	loads []load
}

// load is bytes that wait; gone is called when they are on their way.
type load struct {
	bytes int
	gone  func()
}

// SetUplink limits the total bytes per second of the host's outgoing streams. The default, 0, is unlimited.
func (h *Host) SetUplink(rate int) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.uplink.rate = rate
}

// upload calls gone when so many bytes of a stream have had their turn.
func (h *Host) upload(of *half, bytes int, gone func()) {
	h.net.mu.Lock()
	u := &h.uplink
	if len(u.queue) == 0 && (u.rate == 0 || bytes == 0) {
		h.net.mu.Unlock()
		gone()
		return
	}
	defer h.net.mu.Unlock()

	l := load{bytes, gone}
	for _, f := range u.queue {
		if f.of == of {
			f.loads = append(f.loads, l)
			return
		}
	}

	u.queue = append(u.queue, &flow{of, []load{l}})
	if len(u.queue) == 1 {
		u.turnLocked(h)
	}
}

// turnLocked sends a quantum of the first stream, and then lets the next one go on.
func (u *uplink) turnLocked(h *Host) {
	first := u.queue[0]
	n := min(first.loads[0].bytes, quantum)
	// The data of a dead stream takes no time, because no reader waits for it.
	if first.of.isDead() {
		n = 0
	}
	var wait time.Duration
	if u.rate > 0 {
		wait = time.Duration(n) * time.Second / time.Duration(u.rate)
	}

	time.AfterFunc(wait, func() {
		gone := func() {}
		h.net.mu.Lock()
		first.loads[0].bytes -= n
		if n == 0 || first.loads[0].bytes == 0 {
			gone, first.loads = first.loads[0].gone, first.loads[1:]
		}
		u.queue = u.queue[1:]
		if len(first.loads) > 0 {
			u.queue = append(u.queue, first)
		}
		if len(u.queue) > 0 {
			u.turnLocked(h)
		}
		h.net.mu.Unlock()

		gone()
	})
}
