package dns

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

// tcpLimits and maxPipelined limit the resources that TCP clients can hold.
type tcpLimits struct {
	firstQueryTimeout, idleTimeout time.Duration // for the first query; between queries
	writeTimeout                   time.Duration // for one reply
	maxConns                       int           // connections
	maxConnsPerSource              int           // of those, from one client
}

var defaultTCPLimits = tcpLimits{
	firstQueryTimeout: 2 * time.Second,
	idleTimeout:       10 * time.Second,
	writeTimeout:      2 * time.Second,
	maxConns:          512,
	maxConnsPerSource: 64,
}

// tcpServer holds the limits and clients of one answerer's TCP connections.
type tcpServer struct {
	limits  tcpLimits
	clients tcpClients
}

func newTCPServer() tcpServer {
	return tcpServer{limits: defaultTCPLimits, clients: tcpClients{byAddr: make(map[netip.Addr]*tcpClient)}}
}

// tcpClients tracks the clients with open connections.
type tcpClients struct {
	mu         sync.Mutex // guards the fields below
	totalConns int        // connections
	byAddr     map[netip.Addr]*tcpClient
}

// tcpClient is one client. Its connections take turns, so that opening more of them gains no CPU time over
// other clients, including the many UDP clients that share one goroutine.
type tcpClient struct {
	conns   int           // guarded by tcpClients.mu
	turn    sync.Mutex    // held while one query is answered
	pending chan struct{} // semaphore of pending queries
}

// addConn registers a new connection. It returns nil if that would exceed a limit.
func (c *tcpClients) addConn(src netip.Addr, limits tcpLimits) *tcpClient {
	c.mu.Lock()
	defer c.mu.Unlock()

	client := c.byAddr[src]
	if client == nil {
		client = &tcpClient{pending: make(chan struct{}, maxPipelined)}
	}
	if c.totalConns >= limits.maxConns || client.conns >= limits.maxConnsPerSource {
		return nil
	}

	c.totalConns++
	client.conns++
	c.byAddr[src] = client
	return client
}

func (c *tcpClients) removeConn(src netip.Addr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.totalConns--
	c.byAddr[src].conns--
	if c.byAddr[src].conns == 0 {
		delete(c.byAddr, src)
	}
}

// acceptWithRetry returns the next connection. It fails only if the listener is unusable, or past its deadline.
func acceptWithRetry(l net.Listener) (net.Conn, error) {
	for {
		c, err := l.Accept()
		if err == nil || errors.Is(err, net.ErrClosed) || errors.Is(err, syscall.EBADF) ||
			errors.Is(err, syscall.EINVAL) || errors.Is(err, os.ErrDeadlineExceeded) {
			return c, err
		}
		// Out of file descriptors, or an error of a single connection (accept(2)): retry.
		time.Sleep(50 * time.Millisecond)
	}
}
