package tcpload

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"
)

// Load describes the traffic of a client.
type Load struct {
	Connections int  // how many are open at a time
	ReplySize   int  // in bytes, at least 1
	Reuse       bool // send the next request over the same connection
}

// Result is what a client has achieved.
type Result struct {
	Replies, Bytes int64
	Failures       int64 // connections that ended before their reply was complete
	Took           time.Duration
}

// Request returns a request for a reply of size bytes.
func Request(size int) []byte {
	request := make([]byte, requestSize)
	binary.BigEndian.PutUint32(request, uint32(size))
	return request
}

// client is the state of one Run.
type client struct {
	load    Load
	server  unix.SockaddrInet4
	poller  *poller
	awaited map[int]int // the bytes that remain of each connection's reply; 0 while it is connecting
	request []byte
	buffer  []byte
	result  Result
}

// Run sends requests to an IPv4 address for the given duration.
func Run(to netip.AddrPort, load Load, during time.Duration) (Result, error) {
	p, err := newPoller()
	if err != nil {
		return Result{}, err
	}
	defer unix.Close(p.fd)

	c := &client{
		load:    load,
		server:  unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())},
		poller:  p,
		awaited: map[int]int{},
		request: Request(load.ReplySize),
		buffer:  make([]byte, bufferSize),
	}
	began := time.Now()
	for len(c.awaited) < load.Connections && err == nil {
		err = c.connect()
	}
	for time.Since(began) < during && err == nil {
		err = p.handleReady(c.handle)
	}
	c.result.Took = time.Since(began)

	for fd := range c.awaited {
		unix.Close(fd)
	}
	return c.result, err
}

func (c *client) connect() error {
	fd, err := newSocket()
	if err != nil {
		return err
	}
	c.awaited[fd] = 0
	if err := unix.Connect(fd, &c.server); err != nil && !errors.Is(err, unix.EINPROGRESS) {
		return fmt.Errorf("connect: %w", err)
	}

	// Between namespaces, the handshake is usually complete when connect returns.
	if c.sendRequest(fd) {
		return c.poller.watch(unix.EPOLL_CTL_ADD, fd, unix.EPOLLIN)
	}
	return c.poller.watch(unix.EPOLL_CTL_ADD, fd, unix.EPOLLOUT)
}

func (c *client) sendRequest(fd int) (sent bool) {
	if _, err := unix.Write(fd, c.request); err != nil {
		return false
	}
	c.awaited[fd] = c.load.ReplySize
	return true
}

func (c *client) handle(fd int) error {
	if c.awaited[fd] == 0 {
		if !c.sendRequest(fd) {
			return c.fail(fd)
		}
		return c.poller.watch(unix.EPOLL_CTL_MOD, fd, unix.EPOLLIN)
	}

	n, err := unix.Read(fd, c.buffer)
	if errors.Is(err, unix.EAGAIN) {
		return nil
	}
	if n <= 0 {
		return c.fail(fd)
	}
	c.result.Bytes += int64(n)
	c.awaited[fd] -= n
	if c.awaited[fd] > 0 {
		return nil
	}

	c.result.Replies++
	if !c.load.Reuse {
		return c.reconnect(fd)
	}
	if !c.sendRequest(fd) {
		return c.fail(fd)
	}
	return nil
}

func (c *client) fail(fd int) error {
	c.result.Failures++
	return c.reconnect(fd)
}

func (c *client) reconnect(fd int) error {
	delete(c.awaited, fd)
	if err := c.poller.closeSocket(fd); err != nil {
		return err
	}
	return c.connect()
}
