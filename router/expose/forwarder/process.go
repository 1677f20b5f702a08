package forwarder

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/idle"
	"weft/internal/wait"
)

const (
	// backendsLifetime is how long the backends stay valid without a request from the router. It is shorter than
	// ipam.Hold, after which a backend's address may belong to another container.
	backendsLifetime = 15 * time.Second
	// holdTime is how long the clients of DNS and of an import wait for the next router, as those of a published port
	// do.
	holdTime = 14 * time.Second
)

// forwarderProcess is a forwarder that outlives its router. It is in one of two states:
//
//   - It serves, for as long as the router that has started it keeps their connection open.
//   - It is retired. It admits no client, finishes its TCP connections, and answers later routers, one at a time.
type forwarderProcess struct {
	*forwarder
	version     string
	warnings    warningQueue
	lastRequest atomic.Pointer[time.Time]
	dns         dnsKeeper
	// adaptToLoad starts idle.Run. Only a forwarder with ports needs that, and its timer would wake any other.
	adaptToLoad func()
}

func newForwarderProcess(version string) *forwarderProcess {
	p := &forwarderProcess{version: version, dns: dnsKeeper{groups: map[string][]int{}}}
	p.forwarder = newForwarder(slog.New(&p.warnings), p.unlessStale)
	return p
}

// Serve is the main function of the process that [Options.Command] starts. control is its connection to the router, and
// version is for `weft status`. It returns when that connection and the last TCP connection have closed and it keeps no
// socket, or when ctx is canceled.
func Serve(ctx context.Context, control *os.File, runDir, version string) error {
	router, err := connOf(control)
	if err != nil {
		return err
	}
	// The process was started as /proc/self/exe, so ps and ss would call it "exe".
	_ = os.WriteFile("/proc/self/comm", []byte("weft"), 0)

	unix.Umask(0o177)
	laterRouters, err := listenInPlace(forwarderSocket(runDir, os.Getpid()))
	if err != nil {
		return err
	}
	// This listener is never closed, which would remove the socket of a newer forwarder.
	keeperClients, err := listenInPlace(filepath.Join(runDir, KeeperSocket))
	if err != nil {
		return err
	}

	// After a signal, the ports are dropped, because the exit would close their connections as if the streams were
	// complete.
	p := newForwarderProcess(version)
	defer func() { _ = p.handle(message{Op: opDrop}, nil) }() // this request cannot fail
	p.adaptToLoad = sync.OnceFunc(func() { go idle.Run(ctx, runtime.GOMAXPROCS(0)) })
	go p.serveConnections(ctx, keeperClients, func(_ context.Context, conn *net.UnixConn) { p.dns.answer(conn) })

	p.serveRouter(ctx, router)
	router.Close()
	if ctx.Err() == nil {
		p.retire()
		time.AfterFunc(holdTime, p.releaseImports)
		time.AfterFunc(holdTime, p.dns.release)

		// The next router gets its first answer only now, so it finds the ports free.
		go p.serveConnections(ctx, laterRouters, p.serveRouter)
		_ = p.changed.Until(ctx, func() bool { return p.isFinished() && p.dns.isEmpty() }) // fails after a signal
	}

	// If the socket stays, the router learns from it that connections were cut.
	if p.tcpLimit.Open() > 0 {
		return nil
	}
	return laterRouters.Close()
}

// listenInPlace listens at a path, in place of any earlier process.
func listenInPlace(path string) (*net.UnixListener, error) {
	_ = os.Remove(path) // it usually does not exist
	return net.ListenUnix("unixpacket", &net.UnixAddr{Name: path})
}

// serveConnections serves and closes a listener's connections, one at a time.
func (p *forwarderProcess) serveConnections(
	ctx context.Context, listener *net.UnixListener, serve func(context.Context, *net.UnixConn),
) {
	for ctx.Err() == nil {
		conn, err := listener.AcceptUnix()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			_ = wait.Sleep(ctx, 100*time.Millisecond) // the process is usually out of file descriptors
			continue
		}

		serve(ctx, conn)
		conn.Close()
		p.changed.Wake()
	}
}

// serveRouter answers requests until the connection closes.
func (p *forwarderProcess) serveRouter(ctx context.Context, conn *net.UnixConn) {
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	for {
		request, fds, err := receiveMessage(conn)
		if err != nil {
			return
		}
		// A later router sends no backends, so its requests must not keep the old ones valid for waiting clients. The
		// field needs no lock here, because it is set between the first router's requests and those of the next.
		if !p.retired {
			p.lastRequest.Store(new(time.Now()))
		}

		reply := message{Op: opDone}
		switch request.Op {
		case opPing:
			reply.Version = p.version
			reply.Connections = p.tcpLimit.Open()
			reply.Warnings = p.warnings.take()
		case opList:
			err = p.listPorts(conn)
		case opDNS:
			p.dns.keep(request.Key, fds)
			fds = nil
		case opDrop:
			if request.Port == (Spec{}) {
				p.dns.release()
			}
			err = p.handle(request, fds)
		default:
			p.adaptToLoad()
			err = p.handle(request, fds)
		}
		closeAll(fds)
		if err != nil {
			reply.Error = err.Error()
		}

		if err := sendMessage(conn, reply); err != nil {
			return
		}
		p.changed.Wake()
	}
}

// unlessStale returns the backends that the router has sent, or none if that router is frozen.
func (p *forwarderProcess) unlessStale(_ Spec, sent BackendList) BackendList {
	if time.Since(*p.lastRequest.Load()) > backendsLifetime {
		return BackendList{Reason: "the router is not responding", Pending: true}
	}
	return sent
}

// retire closes the ports to new clients. TCP connections continue, because a container that inherits a backend's
// address would reset them. UDP flows end, because it would receive their datagrams.
//
// The host's firewall makes the clients of a published port wait for the next router, but has no such rules for an
// import. So an import's socket stays open without being read, and its namespace refuses no client.
func (f *forwarder) retire() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.retired = true

	var forwards []*tcpForward
	for _, port := range f.ports {
		if port.udp != nil {
			port.udp.close()
			continue
		}
		if err := ignoreSYN(port.tcp.listener); err != nil {
			f.log.Warn("cannot delay new connections to forwarded ports", "err", err)
		}
		forwards = append(forwards, port.tcp)
	}

	if len(forwards) > 0 {
		time.Sleep(handshakeTime)
	}
	for _, forward := range forwards {
		forward.stopAccepting()
	}
}

// listPorts gives a new router the namespaces, through which the open connections pass, and hands the sockets of the
// imports over to it.
func (f *forwarder) listPorts(conn *net.UnixConn) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	for id, port := range f.ports {
		fds := []int{f.namespaces[id.Namespace].FD()}
		if port.held != 0 {
			fds = append(fds, int(port.held))
		}
		if err := sendMessage(conn, message{Op: opPort, Port: id}, fds...); err != nil {
			return err
		}
		port.held.close()
	}
	return nil
}

// releaseImports closes the sockets that no router has asked for.
func (f *forwarder) releaseImports() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, port := range f.ports {
		port.held.close()
	}
}

// isFinished reports whether a retired forwarder may exit. It first closes the connections that would hang, because a
// router has disconnected their namespace instead of adopting it.
func (f *forwarder) isFinished() bool {
	f.mu.Lock()
	defer f.mu.Unlock()

	disconnected := map[string]bool{}
	for key, ns := range f.namespaces {
		disconnected[key] = ns.Disconnected()
	}

	holdsImport := false
	for id, port := range f.ports {
		if disconnected[id.Namespace] {
			f.dropPortLocked(id)
		}
		holdsImport = holdsImport || port.held != 0
	}
	return !holdsImport && f.tcpLimit.Open() == 0
}
