package forwarder

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/pires/go-proxyproto"
	"golang.org/x/time/rate"

	"weft/internal/limit"
	"weft/internal/wait"
)

const (
	// maxConnections limits the concurrent connections of one forward, and maxPerClient those of one client.
	// Further connections are reset.
	maxConnections = 8192
	maxPerClient   = 2048
)

// sharedLimit returns the limit for all forwards of one protocol together: an eighth of the open file limit, up to
// most. A TCP connection uses up to six file descriptors (two sockets and two pipes) and a UDP flow one, which leaves
// an eighth for the listeners. One client may use half of the limit.
func sharedLimit(most uint64) *limit.Conns {
	total := maxConnections
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err == nil {
		total = int(min(max(files.Cur/8, 2), most))
	}
	return limit.NewConns(total, total/2)
}

// tcpForward proxies each connection that its listener accepts to one that dial opens.
type tcpForward struct {
	listener     net.Listener
	dial         func(ctx context.Context, client netip.Addr) (net.Conn, error)
	portLimit    *limit.Conns
	sharedLimit  *limit.Conns // counts the connections of all TCP forwards
	proxyVersion byte         // the version of the PROXY protocol header to send; 0: none
	log          *slog.Logger
	destination  string // the destination, for log messages

	stop           context.CancelFunc
	accepting      sync.WaitGroup
	goroutines     sync.WaitGroup // of the connections
	dialFailureLog rate.Sometimes // limits the log messages about backends
}

// start serves until close.
func (f *tcpForward) start() {
	ctx, stop := context.WithCancel(context.Background())
	f.stop = stop
	f.dialFailureLog.Interval = time.Minute
	f.accepting.Go(func() { f.serve(ctx) })
}

// stopAccepting closes the listener, and returns once the limits count all accepted connections.
func (f *tcpForward) stopAccepting() {
	f.listener.Close()
	f.accepting.Wait()
}

// close stops the forward and closes its connections.
func (f *tcpForward) close() {
	f.stop()
	f.stopAccepting()
	f.goroutines.Wait()
}

// serve accepts connections until the listener is closed, and proxies each in a goroutine of its own.
func (f *tcpForward) serve(ctx context.Context) {
	refusalLog, failureLog := rate.Sometimes{Interval: time.Minute}, rate.Sometimes{Interval: time.Minute}
	for {
		conn, err := f.listener.Accept()
		if err != nil {
			if errors.Is(err, net.ErrClosed) {
				return
			}
			// The process is usually out of file descriptors.
			failureLog.Do(func() { f.log.Warn("cannot accept a connection", "for", f.destination, "err", err) })
			_ = wait.Sleep(ctx, 100*time.Millisecond)
			continue
		}

		release, err := f.admitClient(conn.RemoteAddr())
		if err != nil {
			refusalLog.Do(func() {
				f.log.Warn("refusing connections: see docs/limits.md", "for", f.destination, "err", err)
			})
			limit.Refuse(conn)
			continue
		}

		f.goroutines.Go(func() {
			defer release()
			f.proxyConn(ctx, conn)
		})
	}
}

// admitClient counts a connection against the limit of this port and that of all ports. The caller must call release
// when the connection has ended.
func (f *tcpForward) admitClient(client net.Addr) (release func(), err error) {
	releasePort, err := f.portLimit.Admit(client)
	if err != nil {
		return nil, err
	}
	releaseShared, err := f.sharedLimit.Admit(client)
	if err != nil {
		releasePort()
		return nil, fmt.Errorf("for all ports together, %w; raise the router's limit on open files", err)
	}
	return func() { releasePort(); releaseShared() }, nil
}

// proxyConn connects a client to a backend, and copies their data until the connection ends or ctx is canceled.
func (f *tcpForward) proxyConn(ctx context.Context, client net.Conn) {
	server, err := f.connectBackend(ctx, client)
	if err != nil {
		if ctx.Err() == nil {
			f.dialFailureLog.Do(func() {
				f.log.Warn("cannot connect to the backend", "for", f.destination, "err", err)
			})
		}

		// A reset tells the client that the connection failed. A normal close would look like an empty reply.
		limit.Refuse(client)
		return
	}
	copyBothWays(ctx, &side{TCPConn: client.(*net.TCPConn)}, &side{TCPConn: server.(*net.TCPConn)})
}

// connectBackend opens the backend connection for a client. The PROXY header is sent without waiting for the client,
// because in some protocols the server speaks first.
func (f *tcpForward) connectBackend(ctx context.Context, client net.Conn) (net.Conn, error) {
	server, err := f.dial(ctx, client.RemoteAddr().(*net.TCPAddr).AddrPort().Addr())
	if err != nil || f.proxyVersion == 0 {
		return server, err
	}
	header := proxyproto.HeaderProxyFromAddrs(f.proxyVersion, client.RemoteAddr(), client.LocalAddr())
	if _, err := header.WriteTo(server); err != nil {
		server.Close()
		return nil, fmt.Errorf("send the PROXY protocol header: %w", err)
	}
	return server, nil
}
