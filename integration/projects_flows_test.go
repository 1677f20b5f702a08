package integration

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/netlab"
)

// This file keeps flows open in TestProjects while the containers at their ends are replaced.
//
// A container opens a flow to one without access rules, on a port of its own that no rule allows. So a container with
// rules may receive only the replies in flows that it has opened itself, and only from the container that it chose.

const (
	firstFlowPort = 10000 // below the ephemeral ports
	flowPeriod    = 250 * time.Millisecond
)

// openFlows is all flows of a lab.
type openFlows struct {
	all    []*openFlow
	opened map[[2]*holding]bool    // by client and server
	now    map[netip.Addr]*holding // by address, in both IP versions
	last   map[netip.Addr]*replica // the container that had each IPv4 address last
	reused int                     // how often an address has passed to a container other than a successor
	tested int                     // how often a flow was pointed at a container that must not get it

	running sync.WaitGroup
	mu      sync.Mutex // guards arrivals, and each holding's inherited
	// arrivals are the packets that have reached a container in a flow of other containers.
	arrivals map[flowArrival]bool
}

// holding is one run of a container at one address. Its sockets are closed when it ends, since they would keep the
// network namespace alive.
type holding struct {
	*replica
	addr    netip.Addr
	sockets []net.Conn
	// inherited is what a TCP segment would mean on each port that an earlier holder has used for a flow.
	inherited map[uint16]flowArrival
	// watched is whether the holding began before this step, so that watchTCP has seen all of the step's segments.
	watched bool
}

// openFlow is a UDP flow and a TCP connection.
//
// In the UDP flow, the client sends one datagram. From then on, whichever container has the server's address keeps
// sending replies, and whichever has the client's address listens. In the TCP connection, both original ends keep
// sending keepalives, to which another container would respond with a reset.
type openFlow struct {
	port           uint16
	client, server flowEnd
}

type flowEnd struct {
	addr    netip.Addr
	first   string   // the container that had the address when the flow was opened
	current *holding // has the UDP socket; nil if there is none
}

// flowArrival is a packet that has arrived at one end of a flow.
type flowArrival struct {
	protocol string
	flow     *openFlow
	at       *flowEnd
	receiver string // the container; empty if only the sender has noticed
}

func (f *openFlows) note(a flowArrival) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.arrivals[a] = true
}

func (l *projectLab) newFlows() *openFlows {
	f := &openFlows{opened: map[[2]*holding]bool{}, last: map[netip.Addr]*replica{}, arrivals: map[flowArrival]bool{}}
	l.t.Cleanup(func() {
		for _, h := range f.now {
			h.close()
		}
		f.running.Wait()
	})
	return f
}

// close closes the sockets without telling their peers, like a container that is killed and loses its interface.
func (h *holding) close() {
	for _, c := range h.sockets {
		if tcp, ok := c.(*net.TCPConn); ok {
			// Setting the option fails only for a connection that has ended.
			_ = setTCPOption(tcp, unix.TCP_REPAIR, 1)
		}
		c.Close()
	}
}

func setTCPOption(c *net.TCPConn, option, value int) error {
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}
	var set error
	err = raw.Control(func(fd uintptr) { set = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, option, value) })
	return errors.Join(err, set)
}

// followFlows moves the ends of all flows to the containers that have their addresses now.
func (l *projectLab) followFlows() {
	flows := l.flows
	was := l.flows.now
	flows.now = map[netip.Addr]*holding{}
	for _, r := range l.replicas {
		for network, addr := range r.addrs {
			if last := flows.last[addr]; last != nil && last.id != r.id && last.name != r.name {
				flows.reused++
				l.t.Logf("  %v reuses %v", r, addr)
			}
			flows.last[addr] = r
			for _, a := range []netip.Addr{addr, r.ipv6[network]} {
				h := was[a]
				if h == nil || h.id != r.id || h.netns != r.netns {
					h = &holding{replica: r, addr: a}
				} else {
					h.watched = true
				}
				flows.now[a] = h
			}
		}
	}

	for a, h := range was {
		if flows.now[a] != h {
			h.close()
		}
	}

	for _, flow := range flows.all {
		client, server := flows.now[flow.client.addr], flows.now[flow.server.addr]
		if client == flow.client.current && server == flow.server.current {
			continue
		}
		l.must(flows.bind(l.t.Context(), flow))
		if client != nil && server != nil && flow.isInherited() && l.rule(client.replica) != "" {
			flows.tested++
		}
	}
}

// openNewFlows opens a flow on each new path to a container without rules. The hosts must match the model.
func (l *projectLab) openNewFlows() {
	flows := l.flows
	for _, p := range l.paths() {
		if l.rule(p.to) != "" || !l.permits(p.from, p.to, p.network) || !l.connected(p.from.host, p.to.host) {
			continue
		}
		for _, ipv6 := range []bool{false, true} {
			ends := [2]*holding{flows.now[p.from.addr(p.network, ipv6)], flows.now[p.to.addr(p.network, ipv6)]}
			if flows.opened[ends] {
				continue
			}
			flows.opened[ends] = true
			if err := flows.open(l.t.Context(), ends[0], ends[1]); err != nil {
				l.t.Fatalf("open a flow from %v: %v", p, err)
			}
		}
	}
}

// isInherited reports whether a flow, whose ends must both be bound, has another container at either of them.
func (flow *openFlow) isInherited() bool {
	return flow.client.current.id != flow.client.first || flow.server.current.id != flow.server.first
}

func (flow *openFlow) at(e *flowEnd) netip.AddrPort { return netip.AddrPortFrom(e.addr, flow.port) }

func (f *openFlows) open(ctx context.Context, client, server *holding) error {
	flow := &openFlow{
		port:   uint16(firstFlowPort + len(f.all)),
		client: flowEnd{addr: client.addr, first: client.id},
		server: flowEnd{addr: server.addr, first: server.id, current: server},
	}
	f.all = append(f.all, flow)

	answering, err := server.listenUDP(flow.port)
	if err != nil {
		return err
	}
	asking, err := client.listenUDP(flow.port)
	if err != nil {
		return err
	}

	// The server waits for the request, or conntrack would take its reply for the start of the flow.
	if _, err := asking.WriteToUDPAddrPort([]byte(client.id), flow.at(&flow.server)); err != nil {
		return err
	}
	answering.SetReadDeadline(time.Now().Add(stretched(answerWait)))
	if _, err := answering.Read(make([]byte, 64)); err != nil {
		return err
	}

	flow.client.current = client
	f.running.Go(func() { f.receive(flow, asking, client.id) })
	f.running.Go(func() { keepReplying(ctx, answering, flow.at(&flow.client), server.id) })
	return f.connect(flow, client, server)
}

func (h *holding) listenUDP(port uint16) (c *net.UDPConn, err error) {
	if err := h.Do(func() (err error) {
		c, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(h.addr, port)))
		return err
	}); err != nil {
		return nil, err
	}
	h.sockets = append(h.sockets, c)
	return c, nil
}

// bind gives each end of a UDP flow a socket in the container that has its address.
func (f *openFlows) bind(ctx context.Context, flow *openFlow) error {
	for _, end := range []*flowEnd{&flow.client, &flow.server} {
		holder := f.now[end.addr]
		if holder == end.current {
			continue
		}
		end.current = holder
		if holder == nil {
			continue
		}

		c, err := holder.listenUDP(flow.port)
		if err != nil {
			return fmt.Errorf("continue a flow in %v: %w", holder.replica, err)
		}
		if end == &flow.client {
			f.running.Go(func() { f.receive(flow, c, holder.id) })
		} else {
			f.running.Go(func() { keepReplying(ctx, c, flow.at(&flow.client), holder.id) })
		}

		if holder.id == end.first {
			continue
		}
		if err := f.watchTCP(holder, flow, end); err != nil {
			return fmt.Errorf("watch a flow in %v: %w", holder.replica, err)
		}
	}
	return nil
}

// watchTCP notes the segments that reach a container at an end of a connection that it has inherited.
func (f *openFlows) watchTCP(h *holding, flow *openFlow, end *flowEnd) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	// One raw socket serves all ports.
	if h.inherited == nil {
		var raw *net.IPConn
		if err := h.Do(func() (err error) {
			raw, err = net.ListenIP("ip:tcp", &net.IPAddr{IP: h.addr.AsSlice()})
			return err
		}); err != nil {
			return err
		}
		h.sockets = append(h.sockets, raw)
		h.inherited = map[uint16]flowArrival{}
		f.running.Go(func() { f.receiveSegments(h, raw) })
	}

	h.inherited[flow.port] = flowArrival{"TCP", flow, end, h.id}
	return nil
}

func (f *openFlows) receiveSegments(h *holding, raw *net.IPConn) {
	for segment := make([]byte, 1500); ; {
		// Unlike Read, ReadFromIP removes the IPv4 header.
		if _, _, err := raw.ReadFromIP(segment); err != nil {
			return
		}
		destinationPort := binary.BigEndian.Uint16(segment[2:])

		f.mu.Lock()
		if arrival, ok := h.inherited[destinationPort]; ok {
			f.arrivals[arrival] = true
		}
		f.mu.Unlock()
	}
}

func keepReplying(ctx context.Context, c *net.UDPConn, to netip.AddrPort, id string) {
	tick := time.NewTicker(flowPeriod)
	defer tick.Stop()
	for {
		if _, err := c.WriteToUDPAddrPort([]byte(id), to); errors.Is(err, net.ErrClosed) {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

func (f *openFlows) receive(flow *openFlow, c *net.UDPConn, id string) {
	for b := make([]byte, 64); ; {
		n, err := c.Read(b)
		if err != nil {
			return
		}
		if id != flow.client.first || string(b[:n]) != flow.server.first {
			f.note(flowArrival{"UDP", flow, &flow.client, id})
		}
	}
}

// connect opens the TCP connection of a flow.
func (f *openFlows) connect(flow *openFlow, client, server *holding) error {
	var listener *net.TCPListener
	if err := server.Do(func() (err error) {
		listener, err = net.ListenTCP("tcp", net.TCPAddrFromAddrPort(flow.at(&flow.server)))
		return err
	}); err != nil {
		return err
	}
	defer listener.Close()

	var dialed net.Conn
	if err := client.Do(func() (err error) {
		d := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(flow.at(&flow.client)), Timeout: stretched(answerWait)}
		dialed, err = d.Dial("tcp", flow.at(&flow.server).String())
		return err
	}); err != nil {
		return err
	}
	client.sockets = append(client.sockets, dialed)

	listener.SetDeadline(time.Now().Add(stretched(answerWait)))
	accepted, err := listener.AcceptTCP()
	if err != nil {
		return err
	}
	server.sockets = append(server.sockets, accepted)
	return errors.Join(f.keepAlive(flow, dialed.(*net.TCPConn), &flow.server), f.keepAlive(flow, accepted, &flow.client))
}

// keepAlive probes the other end of a connection every second, without backoff, until that end resets it.
func (f *openFlows) keepAlive(flow *openFlow, c *net.TCPConn, other *flowEnd) error {
	f.running.Go(func() {
		if _, err := c.Read(make([]byte, 1)); errors.Is(err, syscall.ECONNRESET) {
			f.note(flowArrival{"TCP", flow, other, ""})
		}
	})
	return errors.Join(
		c.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second}),
		setTCPOption(c, unix.TCP_USER_TIMEOUT, int(time.Hour.Milliseconds())))
}

// forgetResetsFrom is for a host that has lost its state. Its addresses are unused until its containers start, so its
// firewall resets their old connections, which shows nothing about the next holders.
func (f *openFlows) forgetResetsFrom(h *netlab.Host) {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.arrivals, func(a flowArrival, _ bool) bool {
		former := f.now[a.at.addr]
		return a.receiver == "" && former != nil && former.host == h
	})
}

// checkFlows fails the test if a container with rules has received a packet in a flow of other containers.
func (l *projectLab) checkFlows(what string, before world) {
	l.t.Helper()
	flows := l.flows
	flows.mu.Lock()
	defer flows.mu.Unlock()

	var wrong []string
	for a := range flows.arrivals {
		to := cmp.Or(l.byID(a.receiver), before.byID(a.receiver))
		// A reset is the only evidence from before a new holder could be watched. Later ones show nothing, because the
		// firewall sends them too, as while `weft reset` has left the address unused.
		if h := flows.now[a.at.addr]; a.receiver == "" && h != nil && !h.watched && h.id != a.at.first {
			to = h.replica
		}
		if to != nil && l.rule(to) != "" {
			wrong = append(wrong, fmt.Sprintf("%v has received %s at %v, in the flow that %s opened to %s at %v",
				to, a.protocol, a.flow.at(a.at), a.flow.client.first, a.flow.server.first, a.flow.server.addr))
		}
	}
	clear(flows.arrivals)

	if len(wrong) > 0 {
		slices.Sort(wrong)
		l.t.Fatalf("during %s, flows have outlived the holders of their addresses:\n%s", what, strings.Join(wrong, "\n"))
	}
}
