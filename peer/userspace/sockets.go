package userspace

import (
	"errors"
	"fmt"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// sockets holds the UDP sockets of the current port: an IPv4 and an IPv6 socket for each queue. The IPv6 socket is nil
// if the kernel lacks IPv6.
type sockets struct {
	port, mark int
	pairs      [][2]*socket
	stopEvent  event
	threads    sync.WaitGroup
}

// listen reopens the sockets and restarts the inbound threads if the port or the fwmark has changed. If port is 0, the
// kernel chooses one.
func (d *Device) listen(port, mark int) error {
	d.listenMu.Lock()
	defer d.listenMu.Unlock()

	select {
	case <-d.done:
		return unix.ENODEV
	default:
	}

	d.socketsMu.RLock()
	old := d.sockets
	d.socketsMu.RUnlock()
	if old != nil && old.port == port && old.mark == mark {
		return nil
	}
	// If only the fwmark changes, the old sockets must release the port before the new ones can bind it. Otherwise they
	// stay open until then, so that a failure leaves the device working.
	if old != nil && old.port == port {
		d.replaceSockets(old, nil)
		old = nil
	}

	socks, err := openSockets(port, mark, d.opts.Queues)
	if err != nil {
		return err
	}

	d.replaceSockets(old, socks)
	for i, pair := range socks.pairs {
		socks.threads.Go(func() { d.runInbound(pair, d.tunQueues[i], socks.stopEvent) })
	}
	return nil
}

// portAndMark returns the UDP port and the fwmark of the sockets, or zeros if there are none.
func (d *Device) portAndMark() (port, mark int) {
	d.socketsMu.RLock()
	defer d.socketsMu.RUnlock()
	if d.sockets == nil {
		return 0, 0
	}
	return d.sockets.port, d.sockets.mark
}

// replaceSockets makes the device send on other sockets, and then closes the old ones. Either may be nil.
func (d *Device) replaceSockets(old, replacement *sockets) {
	d.socketsMu.Lock()
	d.sockets = replacement
	d.socketsMu.Unlock()
	if err := old.close(); err != nil {
		d.opts.Log.Debug("close sockets", "err", err)
	}
}

// openSockets opens the sockets of all queues, and retries while the port is in use.
func openSockets(port, mark, queues int) (*sockets, error) {
	for tries := 1; ; tries++ {
		s, err := openSocketsAt(port, mark, queues)
		if err == nil || !errors.Is(err, unix.EADDRINUSE) || tries == 100 {
			return s, err
		}

		// With port 0, the kernel chose an IPv4 port that is in use for IPv6, and the retry gets another. A fixed port
		// may be held briefly by a child that the router forked while checking the port: a child has copies of its
		// parent's sockets until it calls exec.
		if port != 0 {
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// openSocketsAt opens an IPv4 and an IPv6 socket for each queue, all on one port. If port is 0, the others take the
// port that the kernel chooses for the first.
func openSocketsAt(port, mark, queues int) (_ *sockets, err error) {
	socks := &sockets{port: port, mark: mark}
	if socks.stopEvent, err = newEvent(); err != nil {
		return nil, err
	}

	for range queues {
		var pair [2]*socket
		// Index 0 is IPv4, and index 1 is IPv6, which the kernel may lack.
		for i := range pair {
			pair[i], err = openSocket(i == 1, socks.port, mark, queues > 1)
			if errors.Is(err, unix.EAFNOSUPPORT) && i == 1 {
				continue
			}
			if err == nil && socks.port == 0 {
				socks.port, err = pair[i].localPort()
			}
			if err != nil {
				// The incomplete pair is added so that it is closed with the others.
				socks.pairs = append(socks.pairs, pair)
				return nil, errors.Join(fmt.Errorf("open UDP port %d: %w", socks.port, err), socks.close())
			}
		}
		socks.pairs = append(socks.pairs, pair)
	}
	return socks, nil
}

// close stops the inbound threads, and then closes the sockets that they read. s may be nil.
func (s *sockets) close() error {
	if s == nil {
		return nil
	}

	s.stopEvent.signal()
	s.threads.Wait()

	errs := []error{s.stopEvent.close()}
	for _, pair := range s.pairs {
		for _, sock := range pair {
			if sock != nil {
				errs = append(errs, unix.Close(sock.fd))
			}
		}
	}
	return errors.Join(errs...)
}

// event is an eventfd that wakes polling threads and tells them to stop.
type event int

var errStopped = errors.New("stopped")

func newEvent() (event, error) {
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	return event(fd), err
}

func (e event) signal() {
	one := [8]byte{1}
	_, _ = unix.Write(int(e), one[:])
}

func (e event) close() error { return unix.Close(int(e)) }

// Non-blocking system calls are raw, because notifying Go's scheduler costs more than the call itself.

func rawWritev(fd int, vs []unix.Iovec) unix.Errno {
	_, _, errno := unix.RawSyscall(unix.SYS_WRITEV, uintptr(fd), uintptr(unsafe.Pointer(&vs[0])), uintptr(len(vs)))
	return errno
}

func rawRead(fd int, b []byte) (int, error) {
	n, _, errno := unix.RawSyscall(unix.SYS_READ, uintptr(fd), uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}
