package tcpload

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// Server answers each request with as many bytes as it asks for.
type Server struct {
	listener int
	poller   *poller
	unsent   map[int]int // the bytes that remain of each connection's reply
	buffer   []byte
}

// Listen opens a port at all IPv4 addresses. The caller must call Serve, which closes it.
func Listen(port int) (*Server, error) {
	fd, err := newSocket()
	if err != nil {
		return nil, err
	}

	p, err := newPoller()
	if err == nil {
		err = errors.Join(
			unix.Bind(fd, &unix.SockaddrInet4{Port: port}),
			unix.Listen(fd, unix.SOMAXCONN),
			p.watch(unix.EPOLL_CTL_ADD, fd, unix.EPOLLIN))
	}
	if err != nil {
		unix.Close(fd)
		unix.Close(p.fd)
		return nil, fmt.Errorf("listen on port %d: %w", port, err)
	}
	return &Server{listener: fd, poller: p, unsent: map[int]int{}, buffer: make([]byte, bufferSize)}, nil
}

// Serve answers requests until ctx is done, and then closes all sockets.
func (s *Server) Serve(ctx context.Context) (err error) {
	for ctx.Err() == nil && err == nil {
		err = s.poller.handleReady(s.handle)
	}

	for fd := range s.unsent {
		unix.Close(fd)
	}
	unix.Close(s.listener)
	unix.Close(s.poller.fd)
	return err
}

func (s *Server) handle(fd int) error {
	if fd == s.listener {
		return s.accept()
	}

	// A request is too short to be split, so any other length means that the client has closed or failed.
	unsent := s.unsent[fd]
	wasWriting := unsent > 0
	if !wasWriting {
		if n, _ := unix.Read(fd, s.buffer[:requestSize]); n != requestSize {
			return s.closeConnection(fd)
		}
		unsent = int(binary.BigEndian.Uint32(s.buffer))
	}

	n, err := unix.Write(fd, s.buffer[:min(unsent, len(s.buffer))])
	if err != nil && !errors.Is(err, unix.EAGAIN) {
		return s.closeConnection(fd)
	}
	unsent -= max(n, 0)
	s.unsent[fd] = unsent

	switch {
	case unsent > 0 && !wasWriting:
		return s.poller.watch(unix.EPOLL_CTL_MOD, fd, unix.EPOLLOUT)
	case unsent == 0 && wasWriting:
		return s.poller.watch(unix.EPOLL_CTL_MOD, fd, unix.EPOLLIN)
	}
	return nil
}

func (s *Server) accept() error {
	fd, _, err := unix.Accept4(s.listener, unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC)
	if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.ECONNABORTED) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("accept: %w", err)
	}

	s.unsent[fd] = 0
	return s.poller.watch(unix.EPOLL_CTL_ADD, fd, unix.EPOLLIN)
}

func (s *Server) closeConnection(fd int) error {
	delete(s.unsent, fd)
	return s.poller.closeSocket(fd)
}
