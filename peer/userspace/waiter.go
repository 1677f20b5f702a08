package userspace

import (
	"os"
	"runtime"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// Packets are a stream after streamAfter waits in a row that were each shorter than streamGap.
	streamAfter = 8
	streamGap   = 20 * time.Millisecond
)

// waiter waits until one of some descriptors is readable, or a stop event is signaled. One thread uses it, and closes
// it.
//
// In a blocking system call, a thread is checked by Go's scheduler every 20 µs at first, which costs
// more than the packet. So during a stream it waits in raw calls, which the scheduler does not see, and
// otherwise in Go's poller, where an idle device causes no wakeups.
type waiter struct {
	fds        []unix.PollFd
	shortWaits int  // consecutive waits that were shorter than streamGap, up to streamAfter
	wasParked  bool // the thread has been in Go's poller since the last stream
	// epollFile is an epoll instance in Go's poller; nil if there is none. The descriptors are in it only while the
	// thread is parked, so a stream never wakes the poller.
	epollFile *os.File
	epollConn syscall.RawConn
}

// newWaiter returns a waiter for the descriptors, which stops when e is signaled.
func (e event) newWaiter(fds ...int) *waiter {
	// The event comes first: see wait and isReadable.
	w := &waiter{fds: []unix.PollFd{{Fd: int32(e), Events: unix.POLLIN}}}
	for _, fd := range fds {
		w.fds = append(w.fds, unix.PollFd{Fd: int32(fd), Events: unix.POLLIN})
	}

	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	// Without epoll, the waiter blocks in poll instead.
	if err != nil {
		return w
	}

	// Go adds a descriptor to its poller only if it is non-blocking.
	err = unix.SetNonblock(epoll, true)
	w.epollFile = os.NewFile(uintptr(epoll), "epoll")
	if err == nil {
		w.epollConn, err = w.epollFile.SyscallConn()
	}
	if err != nil {
		w.close()
	}
	return w
}

func (w *waiter) close() {
	if w.epollFile != nil {
		w.epollFile.Close()
		w.epollFile = nil
	}
}

// wait blocks until one of the descriptors is readable. It returns errStopped if the stop event has been signaled.
func (w *waiter) wait() error {
	start := time.Now()
	ready := false
	// After streamAfter short waits in a row, packets are streaming. The next one is then awaited in raw system calls,
	// which bypass Go's scheduler, for up to streamGap. A raw call keeps its scheduler slot, so mayBlock rules that out
	// if the process has only one.
	for w.shortWaits == streamAfter && !ready && time.Since(start) < streamGap && mayBlock() {
		// This thread may have been running Go's poller, which another must now take over.
		if w.wasParked {
			w.leavePoller()
		}
		ready = w.pollRaw(streamGap / 2)
		if !ready {
			// An ordinary system call gives the scheduler its turn.
			n, _ := unix.Poll(w.fds, 0)
			ready = n > 0
		}
	}

	// Outside a stream, or after it has paused, sleep in Go's poller unless something has just arrived.
	if !ready && !w.pollRaw(0) {
		w.parkInPoller()
		w.wasParked = true
	}

	// Count this wait towards a stream. A long one ends the stream.
	w.shortWaits = min(w.shortWaits+1, streamAfter)
	if time.Since(start) >= streamGap {
		w.shortWaits = 0
	}

	// The first descriptor is the stop event.
	if w.fds[0].Revents != 0 {
		return errStopped
	}
	return nil
}

// leavePoller begins a stream. This thread may be the one that ran Go's poller, and the runtime's monitor thread may
// be asleep. Raw calls wake neither, so the other direction would stay parked until the next timer.
func (w *waiter) leavePoller() {
	w.wasParked = false
	// A new goroutine wakes a thread, which then takes over the poller.
	go func() {}()
	// An ordinary system call wakes the monitor, which polls when all threads are busy.
	_, _ = unix.Poll(w.fds, 0)
}

// mayBlock reports whether a goroutine may wait in a raw call, which keeps its scheduler slot (Go's P). An idle process
// has only one slot, so everything else would stall.
func mayBlock() bool { return runtime.GOMAXPROCS(0) > 1 }

// pollRaw reports whether a descriptor becomes readable within the timeout. If Go's scheduler needs the thread, it
// interrupts the call with a signal.
func (w *waiter) pollRaw(timeout time.Duration) bool {
	t := unix.NsecToTimespec(int64(timeout))
	n, _, errno := unix.RawSyscall6(unix.SYS_PPOLL,
		uintptr(unsafe.Pointer(&w.fds[0])), uintptr(len(w.fds)), uintptr(unsafe.Pointer(&t)), 0, 0, 0)
	return errno == 0 && n > 0
}

// parkInPoller blocks until a descriptor is readable, without holding a thread if epoll works.
func (w *waiter) parkInPoller() {
	if w.epollFile != nil && w.updateEpoll(unix.EPOLL_CTL_ADD) {
		err := w.epollConn.Read(func(uintptr) bool { return w.pollRaw(0) })
		if w.updateEpoll(unix.EPOLL_CTL_DEL) && err == nil {
			return
		}
	}

	// Epoll has failed, so fall back to a blocking poll from now on. The loop retries after a signal.
	w.close()
	for {
		if _, err := unix.Poll(w.fds, -1); err == nil {
			return
		}
	}
}

// updateEpoll adds the descriptors to the epoll instance or removes them, and reports whether it could.
func (w *waiter) updateEpoll(op int) (ok bool) {
	// If Control fails, ok stays false.
	_ = w.epollConn.Control(func(epoll uintptr) {
		ok = true
		for _, p := range w.fds {
			ok = ok && unix.EpollCtl(int(epoll), op, int(p.Fd), &unix.EpollEvent{Events: unix.EPOLLIN}) == nil
		}
	})
	return ok
}

// isReadable reports whether a descriptor, counted from 0, could be read when wait returned.
func (w *waiter) isReadable(i int) bool { return w.fds[i+1].Revents != 0 }
