package forwarder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"weft/api/report"
	"weft/host"
	"weft/internal/socketstore"
	"weft/internal/wait"
	"weft/router/core"
)

// Options are the settings and dependencies of a [Client].
type Options struct {
	Log   *slog.Logger
	Loops core.Loops
	// Command is the argv with which this executable calls [Serve]. The process gets RunDir as its last argument, and
	// its control socket as descriptor 3. If either field is empty, the forwarder runs in this process, and connections
	// end with the router.
	Command []string
	RunDir  string // holds the forwarders' sockets
	// DNSSockets has the sockets that a forwarder's process keeps for the next router. It may be nil.
	DNSSockets *socketstore.Store
}

// Client is the router's side of the forwarders. It keeps a descriptor of each port's socket, so it can
// replace a forwarder that has died, and clients wait in the socket's queue meanwhile.
//
// Only the router's own forwarder accepts clients. The retired ones of earlier routers finish their TCP connections.
type Client struct {
	command    []string // empty: the forwarder runs in this process
	runDir     string   // empty: there are no retired forwarders
	log        *slog.Logger
	backends   func(Spec) BackendList
	loops      core.Loops
	dnsSockets *socketstore.Store // empty without a command
	updateDue  chan struct{}      // signaled by the first port, and by the exit of a forwarder's process

	// retiredStatus is not under mu, so that a forwarder that hangs cannot block `weft status`.
	retiredStatus atomic.Pointer[[]report.RetiredForwarder]
	// refusing has, by Spec, whether a port refuses connections. A reconciliation reads it, so it avoids mu too.
	refusing sync.Map

	mu      sync.Mutex // guards the fields below
	own     *forwarderLink
	retired []*forwarderLink // the oldest first
	ports   map[Spec]*openPort
	sentDNS map[string]*socketstore.Group // what the router's own forwarder keeps
	stopped bool
}

type openPort struct {
	ns     *host.Namespace // stays open for as long as the port
	socket heldSocket      // none: only the connections in retired forwarders remain
	sent   *BackendList    // nil: the router's own forwarder may lack the port
}

// NewClient starts no process yet. backends returns the current backends of a port, and may be called under the
// client's lock.
func NewClient(o Options, backends func(Spec) BackendList) *Client {
	c := &Client{
		log:        o.Log,
		backends:   backends,
		loops:      o.Loops,
		dnsSockets: socketstore.New(nil),
		updateDue:  make(chan struct{}, 1),
		own:        &forwarderLink{},
		ports:      map[Spec]*openPort{},
	}
	c.retiredStatus.Store(new([]report.RetiredForwarder))
	if o.RunDir == "" {
		return c
	}

	// The forwarder has another working directory, and a longer socket name than the API.
	const highestPID = 1 << 22
	runDir, err := filepath.Abs(o.RunDir)
	if err != nil || len(forwarderSocket(runDir, highestPID)) >= len(unix.RawSockaddrUnix{}.Path) {
		c.log.Warn("connections of forwarded ports will end with the router, because --run-dir is too long")
		return c
	}
	c.runDir, c.command = runDir, o.Command
	if len(c.command) > 0 {
		c.dnsSockets = cmp.Or(o.DNSSockets, c.dnsSockets)
	}
	return c
}

// pingInterval is how often the router checks its forwarders.
const pingInterval = 2 * time.Second

// Run keeps the forwarder's backends and DNS sockets current, and replaces it if it fails, until ctx is canceled. It
// looks the backends up again whenever the names in state change.
func (c *Client) Run(ctx context.Context, state core.State) {
	failureLog := rate.Sometimes{Interval: time.Minute}
	retiredCheck := rate.Sometimes{Interval: pingInterval / 2}

	for ctx.Err() == nil {
		_, namesChanged := state.Names()
		socketsChanged := c.dnsSockets.Changed.Next()
		if err := c.Update(); err != nil {
			failureLog.Do(func() { c.log.Warn("cannot update the forwarded ports; retrying", "err", err) })
		}
		retiredCheck.Do(c.checkRetired)

		var pingDue <-chan time.Time
		if c.hasPorts() {
			pingDue = time.After(pingInterval)
		}
		select {
		case <-ctx.Done():
		case <-namesChanged:
		case <-pingDue:
		case <-socketsChanged:
		case <-c.updateDue:
		}
	}
}

// Add has the forwarder serve a port's socket, a listener or connection of package net, which it takes over. After a
// failure, it closes only the socket.
func (c *Client) Add(spec Spec, ns *host.Namespace, socket io.Closer) error {
	held, err := detachSocket(socket)
	if err != nil {
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	// The signal starts the pings. It also causes an update of all ports, so one per port would take quadratic time.
	if len(c.ports) == 0 {
		defer wait.Signal(c.updateDue)
	}

	port := &openPort{ns: ns, socket: held}
	c.ports[spec] = port
	err = c.ensureForwarderLocked()
	if err == nil {
		err = c.sendPortLocked(spec, port)
	}
	if err != nil {
		port.socket.close()
		return fmt.Errorf("forward the port %s: %w", spec.Listen, err)
	}
	return nil
}

func (c *Client) hasPorts() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.ports) > 0
}

// IsOpen reports whether a port has its socket.
func (c *Client) IsOpen(spec Spec) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.ports[spec] != nil && c.ports[spec].socket != 0
}

// KeepOnly returns once all other ports and their connections are closed, in all forwarders.
func (c *Client) KeepOnly(wanted map[Spec]bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	hadPorts := len(c.ports) > 0
	for spec, port := range c.ports {
		if wanted[spec] {
			continue
		}
		port.socket.close()
		delete(c.ports, spec)
		c.refusing.Delete(spec)
		for _, link := range c.linksLocked() {
			link.drop(spec)
		}
	}

	// A new forwarder for the DNS sockets alone uses less memory, and no timer.
	if hadPorts && len(c.ports) == 0 {
		c.terminateLocked()
	}
}

func (c *Client) linksLocked() []*forwarderLink {
	return append([]*forwarderLink{c.own}, c.retired...)
}

// Update sends the backends and DNS sockets that have changed, and replaces a forwarder that has failed.
func (c *Client) Update() error {
	c.mu.Lock()
	defer c.mu.Unlock()

	// A forwarder without ports gets no pings, which would wake it.
	if c.own.exited.Load() {
		c.sentDNS = nil
	}
	dnsSockets := c.dnsSockets.InUse()
	if c.stopped || (len(c.ports) == 0 && maps.Equal(dnsSockets, c.sentDNS)) {
		return nil
	}

	if len(c.ports) == 0 && c.own.droppedGroups >= maxDroppedGroups {
		c.own.terminate()
	}
	if err := c.ensureForwarderLocked(); err != nil {
		return err
	}
	firstErr := c.sendDNSSocketsLocked(dnsSockets)
	for spec, port := range c.ports {
		firstErr = cmp.Or(firstErr, c.sendPortLocked(spec, port))
	}
	return firstErr
}

// ensureForwarderLocked pings the router's own forwarder, and starts one if none answers.
func (c *Client) ensureForwarderLocked() error {
	if c.stopped {
		return errors.New("the router is stopping")
	}
	if _, _, err := c.own.call(message{Op: opPing}); err == nil {
		return nil
	}

	c.sentDNS = nil
	for _, port := range c.ports {
		port.sent = nil
	}
	if len(c.command) == 0 {
		// Inside the router, the forwarder looks the backends up for each client.
		lookUp := func(id Spec, _ BackendList) BackendList { return c.backends(id) }
		c.own = &forwarderLink{local: newForwarder(c.log, lookUp)}
		return nil
	}

	link, err := startForwarder(c.command, c.runDir, c.log, c.updateDue)
	if err != nil {
		return fmt.Errorf("start the forwarder: %w", err)
	}
	c.own = link
	return nil
}

func (c *Client) sendPortLocked(spec Spec, port *openPort) error {
	list := c.backends(spec)
	if port.socket == 0 || reflect.DeepEqual(port.sent, &list) {
		return nil
	}

	// A forwarder that is out of descriptors must still learn the backends, so an open port comes without any.
	var fds []int
	if port.sent == nil {
		fds = []int{port.ns.FD(), int(port.socket)}
	}
	_, _, err := c.own.call(message{Op: opPort, Port: spec, Backends: list}, fds...)
	// The port admits clients again only now that the forwarder knows where to send them.
	if err == nil && spec.Namespace == PublishNamespace && !spec.UDP && canRebind() {
		err = c.setRefusing(spec, port.socket, len(list.ByRank) == 0 && !list.Pending)
	}
	if err == nil {
		port.sent = &list
	}
	return err
}

// setRefusing starts or stops the refusal of a TCP port's new connections. A client that was accepted without a backend
// would take its data for delivered.
//
// The listener is bound to an interface that does not exist, so the kernel finds no socket for a SYN. Unlike closing
// it, that keeps other programs from taking the port, and leaves its queue alone.
func (c *Client) setRefusing(spec Spec, socket heldSocket, refuse bool) error {
	ifindex := allInterfaces
	if refuse {
		ifindex = noInterface
	}
	if err := bindToInterface(int(socket), ifindex); err != nil {
		return err
	}

	// The firewall drops the refusals of the ports that expose.Exposer.Ports returns.
	if refuse != c.IsRefusing(spec) {
		c.refusing.Store(spec, refuse)
		c.loops.Changed(core.Other)
	}
	return nil
}

// canRebind reports whether setRefusing can reopen a port. That needs CAP_NET_RAW, which a router in a container may
// lack.
var canRebind = sync.OnceValue(func() bool {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	return bindToInterface(fd, noInterface) == nil && bindToInterface(fd, allInterfaces) == nil
})

const allInterfaces, noInterface = 0, math.MaxInt32

func bindToInterface(fd, ifindex int) error {
	return os.NewSyscallError("setsockopt", unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_BINDTOIFINDEX, ifindex))
}

// IsRefusing reports whether a published TCP port refuses connections, because it has no backend. It never blocks.
func (c *Client) IsRefusing(spec Spec) bool {
	refusing, _ := c.refusing.Load(spec)
	return refusing == true
}

// Stop closes all ports and connections, and starts no other forwarder.
func (c *Client) Stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopped = true
	c.terminateLocked()
	c.forgetPortsLocked()
}

// Leave closes the router's descriptors, and leaves the TCP connections to the forwarders' processes.
func (c *Client) Leave() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopped = true

	if c.own.local != nil {
		c.own.terminate()
	}
	for _, link := range c.linksLocked() {
		link.disconnect()
	}
	c.forgetPortsLocked()
}

func (c *Client) terminateLocked() {
	for _, link := range c.linksLocked() {
		link.terminate()
	}
	c.retired = nil
	c.retiredStatus.Store(new([]report.RetiredForwarder))
}

func (c *Client) forgetPortsLocked() {
	for _, port := range c.ports {
		port.socket.close()
	}
	clear(c.ports)
}

// localForwards returns the TCP ports that will end with this process.
func (c *Client) localForwards() []*tcpForward {
	// A forwarder's process that hangs would delay the router's exit through mu.
	if len(c.command) > 0 {
		return nil
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.own.local == nil {
		return nil
	}
	return c.own.local.tcpForwards()
}
