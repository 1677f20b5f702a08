package forwarder

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"weft/host"
	"weft/internal/limit"
	"weft/internal/wait"
)

// dialTimeout is the connection timeout for each address.
const dialTimeout = 5 * time.Second

// forwarder carries the traffic of published and imported ports, in a forwarderProcess or inside the router. It
// decides nothing: the router opens the ports and the namespaces, and lists the backends.
type forwarder struct {
	log *slog.Logger
	// backends returns a port's backends for a new client, given those that the router has last sent.
	backends           func(id Spec, sent BackendList) BackendList
	tcpLimit, udpLimit *limit.Conns
	changed            wait.Broadcast // woken after each request

	mu         sync.Mutex // guards the fields below
	ports      map[Spec]*forwardedPort
	namespaces map[string]*host.Namespace // those that the ports use, by key
	retired    bool
}

type forwardedPort struct {
	sent    atomic.Pointer[BackendList]
	startup startupWindow
	tcp     *tcpForward
	udp     *udpForward
	held    heldSocket // only an import has one: see retire
}

func (p *forwardedPort) setBackends(backends BackendList) {
	// A client that finds a new replica must also find the window open.
	p.startup.setReplicas(backends.Replicas)
	p.sent.Store(&backends)
}

func newForwarder(log *slog.Logger, backends func(Spec, BackendList) BackendList) *forwarder {
	return &forwarder{
		log:        log,
		backends:   backends,
		tcpLimit:   sharedLimit(1 << 20),
		udpLimit:   sharedLimit(maxFlowsInTotal),
		ports:      map[Spec]*forwardedPort{},
		namespaces: map[string]*host.Namespace{},
	}
}

// handle carries out a request that changes the ports. The caller still owns the descriptors.
func (f *forwarder) handle(request message, fds []int) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	switch {
	case request.Op == opPing:
	case request.Op == opPort && !f.retired:
		return f.setPortLocked(request.Port, request.Backends, fds)
	case request.Op == opDrop && request.Port == (Spec{}):
		for id := range f.ports {
			f.dropPortLocked(id)
		}
	case request.Op == opDrop:
		if f.ports[request.Port] != nil {
			f.dropPortLocked(request.Port)
		}
	default:
		return fmt.Errorf("invalid request %q", request.Op)
	}
	return nil
}

// setPortLocked replaces a port's backends. For a new port, fds must have its namespace and its socket.
func (f *forwarder) setPortLocked(id Spec, backends BackendList, fds []int) error {
	if port := f.ports[id]; port != nil {
		port.setBackends(backends)
		return nil
	}

	if len(fds) != 2 {
		return errors.New("the forwarder is out of file descriptors")
	}
	if f.namespaces[id.Namespace] == nil {
		ns, err := host.OpenNamespace(fds[0])
		if err != nil {
			return err
		}
		f.namespaces[id.Namespace] = ns
	}

	port := &forwardedPort{}
	port.startup.lastStart = map[string]time.Time{}
	port.setBackends(backends)
	f.ports[id] = port
	err := f.startLocked(id, port, fds[1])
	if err != nil {
		f.dropPortLocked(id)
	}
	return err
}

// startLocked serves a port's socket.
func (f *forwarder) startLocked(id Spec, port *forwardedPort, fd int) (err error) {
	if id.Namespace != PublishNamespace {
		if port.held, err = holdSocket(fd); err != nil {
			return err
		}
	}

	// The file closes its descriptor, so it needs its own.
	duplicate, err := holdSocket(fd)
	if err != nil {
		return err
	}
	socket := os.NewFile(uintptr(duplicate), "port "+id.Listen)
	defer socket.Close()

	if id.UDP {
		return f.startUDPLocked(id, port, socket)
	}
	// A socket from a retired forwarder has the filter of ignoreSYN. For any other, this fails.
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0)
	return f.startTCPLocked(id, port, socket)
}

// startTCPLocked serves a TCP port. A published port dials from its namespace, and an import from the host.
func (f *forwarder) startTCPLocked(id Spec, port *forwardedPort, socket *os.File) error {
	listener, err := net.FileListener(socket)
	if err != nil {
		return err
	}

	port.tcp = &tcpForward{
		listener:     listener,
		portLimit:    limit.NewConns(maxConnections, maxPerClient),
		sharedLimit:  f.tcpLimit,
		proxyVersion: id.ProxyVersion,
		log:          f.log,
		destination:  id.TargetName,
	}
	if id.Namespace == PublishNamespace {
		ns := f.namespaces[PublishNamespace]
		port.tcp.dial = func(ctx context.Context, client netip.Addr) (net.Conn, error) {
			return port.startup.dial(ctx, func() (net.Conn, error) {
				return dialBackend(ctx, ns, port.needsPublicSource(client), f.awaitBackends(ctx, id, port))
			})
		}
	} else {
		port.tcp.dial = func(ctx context.Context, _ netip.Addr) (net.Conn, error) {
			return port.importDialer().DialContext(ctx, "tcp", id.TargetName)
		}
	}
	port.tcp.start()
	return nil
}

// awaitBackends returns the backends of a published port. While they are pending, it waits up to dialTimeout.
func (f *forwarder) awaitBackends(ctx context.Context, id Spec, port *forwardedPort) BackendList {
	list := f.backends(id, *port.sent.Load())
	if !list.Pending {
		return list
	}

	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	// After a timeout, the list has the reason.
	_ = f.changed.Until(ctx, func() bool {
		list = f.backends(id, *port.sent.Load())
		return !list.Pending
	})
	return list
}

// dialBackend connects to the first backend that accepts.
func dialBackend(ctx context.Context, ns *host.Namespace, public bool, list BackendList) (net.Conn, error) {
	errs := []error{list.err()}
	for _, to := range list.InOrder() {
		attemptCtx, cancel := context.WithTimeout(ctx, dialTimeout)
		conn, err := ns.DialFor(attemptCtx, unix.SOCK_STREAM, public, to)
		cancel()
		if err == nil {
			return conn, nil
		}
		errs = append(errs, err)
	}

	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	return nil, errors.New("there is no backend")
}

// startUDPLocked serves a UDP port. An import caches its server's address, because resolving that may block.
func (f *forwarder) startUDPLocked(id Spec, port *forwardedPort, socket *os.File) error {
	conn, err := net.FilePacketConn(socket)
	if err != nil {
		return err
	}

	port.udp = &udpForward{
		conn:        conn.(*net.UDPConn),
		flows:       newFlowTable(maxFlows, maxFlowsPerClient, f.udpLimit),
		log:         f.log,
		destination: id.TargetName,
	}
	if id.Namespace == PublishNamespace {
		ns := f.namespaces[PublishNamespace]
		port.udp.dial = func(ctx context.Context, client netip.Addr, to netip.AddrPort) (net.Conn, error) {
			return ns.DialFor(ctx, unix.SOCK_DGRAM, port.needsPublicSource(client), to)
		}
		port.udp.resolve = func(context.Context) ([]netip.AddrPort, error) {
			list := f.backends(id, *port.sent.Load())
			return list.InOrder(), list.err()
		}
	} else {
		port.udp.dial = func(ctx context.Context, _ netip.Addr, to netip.AddrPort) (net.Conn, error) {
			return port.importDialer().DialContext(ctx, "udp", to.String())
		}
		port.udp.cacheTTL = resolveInterval
		port.udp.resolve = func(ctx context.Context) ([]netip.AddrPort, error) {
			return resolveService(ctx, id.TargetName)
		}
	}
	port.udp.start()
	return nil
}

// resolveInterval is how often the hostname of an imported UDP service is resolved.
const resolveInterval = 30 * time.Second

// resolveService resolves HOST:PORT on this host. IPv4 comes first: UDP has no handshake to try each address with,
// and a service on "localhost" more often listens on 127.0.0.1 than on ::1.
func resolveService(ctx context.Context, hostPort string) (found []netip.AddrPort, err error) {
	name, portText, _ := net.SplitHostPort(hostPort) // the router has validated it
	port, _ := strconv.ParseUint(portText, 10, 16)
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	for _, a := range addrs {
		found = append(found, netip.AddrPortFrom(a.Unmap(), uint16(port)))
	}
	slices.SortStableFunc(found, func(a, b netip.AddrPort) int { return a.Addr().BitLen() - b.Addr().BitLen() })
	return found, err
}

// dropPortLocked closes a port, its connections, and its namespace unless another port uses that.
func (f *forwarder) dropPortLocked(id Spec) {
	port := f.ports[id]
	port.held.close()
	if port.udp != nil {
		port.udp.close()
	}
	if port.tcp != nil {
		port.tcp.close()
	}
	delete(f.ports, id)

	for other := range f.ports {
		if other.Namespace == id.Namespace {
			return
		}
	}
	f.namespaces[id.Namespace].Close()
	delete(f.namespaces, id.Namespace)
}

// tcpForwards returns the TCP ports.
func (f *forwarder) tcpForwards() (forwards []*tcpForward) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, port := range f.ports {
		if port.tcp != nil {
			forwards = append(forwards, port.tcp)
		}
	}
	return forwards
}
