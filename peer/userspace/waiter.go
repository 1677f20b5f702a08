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

// waiter waits for some descriptors, and for an event. One thread uses it, and closes it.
//
// In a blocking system call, a thread is checked by Go's scheduler every 20 µs at first, which costs
// more than the packet. So during a stream it waits in raw calls, which the scheduler does not see, and
// otherwise in Go's poller, where an idle device causes no wakeups.
type waiter struct {
	fds        []unix.PollFd
	shortWaits int  // short waits in a row
	wasParked  bool // since the last stream
	// epollFile is an epoll instance in Go's poller; nil if there is none. The descriptors are armed only
	// while the thread is parked, so a stream never wakes the poller.
	epollFile *os.File
	epollConn syscall.RawConn
}

func (e event) newWaiter(fds ...int) *waiter {
	w := &waiter{fds: []unix.PollFd{{Fd: int32(e), Events: unix.POLLIN}}}
	for _, fd := range fds {
		w.fds = append(w.fds, unix.PollFd{Fd: int32(fd), Events: unix.POLLIN})
	}

	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	// Without epoll, the waiter blocks in poll instead.
	if err != nil {
		return w
	}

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

// wait returns when one of the descriptors can be read, with errStopped when the event is set.
func (w *waiter) wait() error {
	began := time.Now()
	ready := false
	for w.shortWaits == streamAfter && !ready && time.Since(began) < streamGap && mayBlock() {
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

	if !ready && !w.pollRaw(0) {
		w.parkInPoller()
		w.wasParked = true
	}

	w.shortWaits = min(w.shortWaits+1, streamAfter)
	if time.Since(began) >= streamGap {
		w.shortWaits = 0
	}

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

// mayBlock reports whether a goroutine may wait in a raw call, which keeps its P. An idle process has only one.
func mayBlock() bool { return runtime.GOMAXPROCS(0) > 1 }

// pollRaw reports whether something can be read within some time. If Go's scheduler needs the thread, it
// ends the call by a signal.
func (w *waiter) pollRaw(most time.Duration) bool {
	t := unix.NsecToTimespec(int64(most))
	n, _, errno := unix.RawSyscall6(unix.SYS_PPOLL,
		uintptr(unsafe.Pointer(&w.fds[0])), uintptr(len(w.fds)), uintptr(unsafe.Pointer(&t)), 0, 0, 0)
	return errno == 0 && n > 0
}

// parkInPoller waits until something can be read.
func (w *waiter) parkInPoller() {
	if w.epollFile != nil && w.updateEpoll(unix.EPOLL_CTL_ADD) {
		err := w.epollConn.Read(func(uintptr) bool { return w.pollRaw(0) })
		if w.updateEpoll(unix.EPOLL_CTL_DEL) && err == nil {
			return
		}
	}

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
