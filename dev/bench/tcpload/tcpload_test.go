package tcpload

import (
	"fmt"
	"testing"

	"golang.org/x/sys/unix"
)

func TestClosedSocketHasNoEvents(t *testing.T) {
	p, err := newPoller()
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(p.fd)

	// An unconnected socket always reports a hangup.
	fd, err := newSocket()
	if err != nil {
		t.Fatal(err)
	}
	if err := p.watch(unix.EPOLL_CTL_ADD, fd, unix.EPOLLIN); err != nil {
		t.Fatal(err)
	}

	// This copy stands for that of a child process.
	copied, err := unix.Dup(fd)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(copied)

	if err := p.closeSocket(fd); err != nil {
		t.Fatal(err)
	}
	if err := p.handleReady(func(fd int) error { return fmt.Errorf("an event for descriptor %d", fd) }); err != nil {
		t.Error(err)
	}
}
