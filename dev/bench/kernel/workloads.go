package main

import (
	"errors"
	"fmt"
	"io"
	"unsafe"

	"golang.org/x/sys/unix"
)

// workload is a kind of TCP traffic. Its application does nothing else, so a real one would have lower ratios.
type workload struct {
	name     string
	perRound int // enough to span several timer ticks, which free memory
	run      func(*session)
}

var workloads = []workload{
	{"request", 200, func(s *session) { s.request(s.client, s.server) }},
	{"connection", 50, (*session).connection},
	{"MiB", 2, (*session).mebibyte},
}

const (
	messageSize = 64
	blockSize   = 32 << 10 // fits the default send buffer, so the only thread never blocks in a write
)

// session plays a client and a server on one thread, which must be in the client's network namespace. After the first
// error, its operations do nothing.
type session struct {
	listener       int
	address        unix.RawSockaddrInet4
	client, server int // the ends of a lasting connection
	buffer         [blockSize]byte
	err            error
}

// listen returns a session without a connection.
func listen(server end) (*session, error) {
	const port = 7000
	s := &session{address: unix.RawSockaddrInet4{Family: unix.AF_INET, Addr: server.addr.As4()}}
	*(*[2]byte)(unsafe.Pointer(&s.address.Port)) = [2]byte{port >> 8, port & 0xff}

	err := server.do(func() error {
		s.listener = s.socket()
		return errors.Join(s.err,
			unix.SetsockoptInt(s.listener, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1),
			unix.Bind(s.listener, &unix.SockaddrInet4{Port: port}),
			unix.Listen(s.listener, 1))
	})
	return s, err
}

// call makes a system call without telling Go's runtime, whose monitor would otherwise wake up at varying times.
func (s *session) call(name string, trap uintptr, fd int, data unsafe.Pointer, size int) int {
	if s.err != nil {
		return 0
	}
	n, _, errno := unix.RawSyscall6(trap, uintptr(fd), uintptr(data), uintptr(size), 0, 0, 0)
	if errno != 0 {
		s.err = fmt.Errorf("%s: %w", name, errno)
		return 0
	}
	return int(n)
}

// socket returns a TCP socket.
func (s *session) socket() int {
	fd, _, errno := unix.RawSyscall(unix.SYS_SOCKET, unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if errno != 0 {
		s.err = fmt.Errorf("socket: %w", errno)
	}
	return int(fd)
}

// dial returns both ends of a new connection.
func (s *session) dial() (client, server int) {
	client = s.socket()
	s.call("connect", unix.SYS_CONNECT, client, unsafe.Pointer(&s.address), unix.SizeofSockaddrInet4)
	return client, s.call("accept", unix.SYS_ACCEPT4, s.listener, nil, 0)
}

// open creates the lasting connection.
func (s *session) open() {
	s.client, s.server = s.dial()
	// Nagle's algorithm would hold back the end of a block until a delayed acknowledgement.
	s.err = errors.Join(s.err, unix.SetsockoptInt(s.client, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1))
}

func (s *session) read(fd, size int) int {
	return s.call("read", unix.SYS_READ, fd, unsafe.Pointer(&s.buffer), size)
}

func (s *session) close(fd int) { s.call("close", unix.SYS_CLOSE, fd, nil, 0) }

// transfer writes size bytes to one end of a connection, and reads them from the other.
func (s *session) transfer(from, to, size int) {
	left := s.call("write", unix.SYS_WRITE, from, unsafe.Pointer(&s.buffer), size)
	if s.err == nil && left != size {
		s.err = io.ErrShortWrite
	}

	for left > 0 && s.err == nil {
		n := s.read(to, left)
		if s.err == nil && n == 0 {
			s.err = io.ErrUnexpectedEOF
		}
		left -= n
	}
}

func (s *session) request(client, server int) {
	s.transfer(client, server, messageSize)
	s.transfer(server, client, messageSize)
}

// connection connects, makes one request, and closes.
func (s *session) connection() {
	client, server := s.dial()
	s.request(client, server)
	s.close(client)
	s.read(server, 1) // the end of the stream
	s.close(server)
}

func (s *session) mebibyte() {
	for range 1 << 20 / blockSize {
		s.transfer(s.client, s.server, blockSize)
	}
}
