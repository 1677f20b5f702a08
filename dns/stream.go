package dns

import (
	"errors"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"
)

// tcpLimits and maxPipelined limit the resources that TCP clients can hold.
type tcpLimits struct {
	first, idle time.Duration // for the first query; between queries
	write       time.Duration // for one reply
	total       int           // connections
	perSource   int           // of those, from one client
}

var defaultTCPLimits = tcpLimits{
	first:     2 * time.Second,
	idle:      10 * time.Second,
	write:     2 * time.Second,
	total:     512,
	perSource: 64,
}

// tcpServer holds the limits and clients of one answerer's TCP connections.
type tcpServer struct {
	tcp     tcpLimits
	clients tcpClients
}

func newTCPServer() tcpServer {
	return tcpServer{tcp: defaultTCPLimits, clients: tcpClients{of: make(map[netip.Addr]*tcpClient)}}
}

// tcpClients tracks the clients with open connections.
type tcpClients struct {
	mu    sync.Mutex // guards the fields below
	total int        // connections
	of    map[netip.Addr]*tcpClient
}

// tcpClient is one client. Its connections take turns, so that opening more of them gains no CPU time over
// other clients, including the many UDP clients that share one goroutine.
type tcpClient struct {
	conns   int           // guarded by tcpClients.mu
	turn    sync.Mutex    // held while one query is answered
	pending chan struct{} // semaphore of pending queries
}

// join registers a new connection. It returns nil if that would exceed a limit.
func (c *tcpClients) join(src netip.Addr, limits tcpLimits) *tcpClient {
	c.mu.Lock()
	defer c.mu.Unlock()

	client := c.of[src]
	if client == nil {
		client = &tcpClient{pending: make(chan struct{}, maxPipelined)}
	}
	if c.total >= limits.total || client.conns >= limits.perSource {
		return nil
	}

	c.total++
	client.conns++
	c.of[src] = client
	return client
}

func (c *tcpClients) leave(src netip.Addr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.total--
	c.of[src].conns--
	if c.of[src].conns == 0 {
		delete(c.of, src)
	}
}

// accept returns the next connection. It fails only if the listener is unusable.
func accept(l net.Listener) (net.Conn, error) {
	for {
		c, err := l.Accept()
		if err == nil || errors.Is(err, net.ErrClosed) || errors.Is(err, syscall.EBADF) ||
			errors.Is(err, syscall.EINVAL) {
			return c, err
		}
		// Out of file descriptors, or an error of a single connection (accept(2)): retry.
		time.Sleep(50 * time.Millisecond)
	}
}
