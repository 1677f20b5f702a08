// Package tcpload is a TCP client and server for benchmarks of proxies. A request is 64 bytes, and states the size of
// its reply. The client is the one that closes a connection, as a browser or a health check does.
//
// Each side is one epoll loop, because goroutines would cost as much CPU time as the proxy under test, and so hide the
// differences between proxies. Sockets belong to the network namespace of the thread that calls Listen or Run.
package tcpload

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

const (
	requestSize = 64
	bufferSize  = 256 << 10
	// pollMillis is how long a loop waits before it checks whether it must stop.
	pollMillis = 20
)

// poller is an epoll instance.
type poller struct {
	fd     int
	events [64]unix.EpollEvent
}

func newPoller() (*poller, error) {
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	return &poller{fd: fd}, os.NewSyscallError("epoll_create1", err)
}

// watch adds a socket, or changes its events.
func (p *poller) watch(operation, fd int, events uint32) error {
	event := unix.EpollEvent{Events: events, Fd: int32(fd)}
	return os.NewSyscallError("epoll_ctl", unix.EpollCtl(p.fd, operation, fd, &event))
}

// closeSocket closes a watched socket. Closing alone does not end its events while a child process has a copy, as each
// does between fork and exec. They would then name a descriptor that is closed, or that belongs to another goroutine.
func (p *poller) closeSocket(fd int) error {
	return errors.Join(p.watch(unix.EPOLL_CTL_DEL, fd, 0), unix.Close(fd))
}

// handleReady waits briefly, and calls handle for each socket that is ready.
func (p *poller) handleReady(handle func(fd int) error) error {
	n, err := unix.EpollWait(p.fd, p.events[:], pollMillis)
	if errors.Is(err, unix.EINTR) {
		return nil
	}
	if err != nil {
		return os.NewSyscallError("epoll_wait", err)
	}

	for _, event := range p.events[:n] {
		if err := handle(int(event.Fd)); err != nil {
			return err
		}
	}
	return nil
}

func newSocket() (int, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	return fd, os.NewSyscallError("socket", err)
}
