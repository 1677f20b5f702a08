package simnet

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"time"
)

// Link describes one direction of the path between two hosts.
type Link struct {
	Loss   float64       // share of packets lost, 0 to 1, a stream's included: see retransmit
	Dup    float64       // share of datagrams that arrive twice, each after a delay of its own
	Delay  time.Duration // one way
	Jitter time.Duration // added to Delay, uniform; reorders datagrams
	Cut    bool          // nothing passes
}

// A stream loses what TCP would lose, and pays what TCP would pay (RFC 6298):
// what is lost is sent again after a timeout that doubles each time. There is no
// fast retransmit, so that a stream suffers rather more than a real one.
const (
	retransmit    = 200 * time.Millisecond // Linux' least timeout
	synRetransmit = time.Second            // … of a dial
	maxRetransmit = 2 * time.Minute
	segmentSize   = 1100 // bytes of a stream in a packet, as in the tunnel
)

// Net is a simulated network. Add hosts with Host.
type Net struct {
	seed uint64

	mu         sync.Mutex // guards the fields below and those of every Host
	hosts      map[netip.Addr]*Host
	count      uint32 // of hosts
	def        Link
	directions map[[2]*Host]*direction
	gate       func(src, dst netip.Addr) bool
	ports      uint16
}

// direction is the state of the path from one host to another.
type direction struct {
	link *Link // nil: the default
	cut  bool
	rng  *rand.Rand // nil until something is to be drawn
}

// Traffic counts what a host has sent, including lost packets and retransmissions. Bytes exclude headers.
type Traffic struct {
	Datagrams, DatagramBytes uint64
	Segments, StreamBytes    uint64 // packets of streams: SYN, data, acknowledgements, FIN
}

// Packets and Bytes return the totals of stream and datagram traffic.
func (t Traffic) Packets() uint64 { return t.Datagrams + t.Segments }
func (t Traffic) Bytes() uint64   { return t.DatagramBytes + t.StreamBytes }

// Sub returns the traffic since an earlier reading.
func (t Traffic) Sub(earlier Traffic) Traffic {
	return Traffic{
		t.Datagrams - earlier.Datagrams, t.DatagramBytes - earlier.DatagramBytes,
		t.Segments - earlier.Segments, t.StreamBytes - earlier.StreamBytes,
	}
}

// New creates a network whose loss, duplication and delay are determined by seed. Each direction between two hosts
// has its own random source, so directions do not affect each other.
func New(seed uint64) *Net {
	return &Net{
		seed:       seed,
		hosts:      make(map[netip.Addr]*Host),
		directions: make(map[[2]*Host]*direction),
		def:        Link{Delay: time.Millisecond},
		ports:      32768,
	}
}

// SetDefault sets the behavior of all directions not configured with SetLink.
func (n *Net) SetDefault(l Link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.def = l
}

// SetLink sets one direction.
func (n *Net) SetLink(from, to *Host, l Link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.directionLocked(from, to).link = &l
}

// Cut stops everything between a and b, both ways, until Heal.
func (n *Net) Cut(a, b *Host) {
	n.CutOneWay(a, b)
	n.CutOneWay(b, a)
}

// CutOneWay stops everything that from sends to to, until Heal.
func (n *Net) CutOneWay(from, to *Host) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.directionLocked(from, to).cut = true
}

// Heal undoes Cut and CutOneWay between a and b.
func (n *Net) Heal(a, b *Host) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.directionLocked(a, b).cut = false
	n.directionLocked(b, a).cut = false
}

// SetGate lets f decide which address pairs can communicate, to model tunnels. The default, nil, allows all. f
// must not block or call into the Net.
func (n *Net) SetGate(f func(src, dst netip.Addr) bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.gate = f
}

func (n *Net) directionLocked(from, to *Host) *direction {
	k := [2]*Host{from, to}
	if n.directions[k] == nil {
		n.directions[k] = &direction{}
	}
	return n.directions[k]
}

// linkLocked is how a direction behaves now.
func (n *Net) linkLocked(from, to *Host) Link {
	l := n.def
	if w := n.directions[[2]*Host{from, to}]; w != nil {
		if w.link != nil {
			l = *w.link
		}
		l.Cut = l.Cut || w.cut
	}
	return l
}

// drawLocked is a direction's random source.
func (n *Net) drawLocked(from, to *Host) *rand.Rand {
	w := n.directionLocked(from, to)
	if w.rng == nil {
		w.rng = rand.New(rand.NewPCG(n.seed, uint64(from.index)<<32|uint64(to.index)))
	}
	return w.rng
}

// burst is a group of packets that are sent together.
type burst struct {
	packets, bytes int
	stream         bool
}

// delivery is the outcome of sending a burst.
type delivery struct {
	to    *Host // nil if no host has the address
	open  bool  // a path exists, although it may lose packets
	link  Link
	delay time.Duration // of the last packet that arrives
	lost  int           // packets; all of them if there is no path
}

// pass sends a burst from src to dst.
func (n *Net) pass(from *Host, src, dst netip.Addr, batch burst) delivery {
	n.mu.Lock()
	defer n.mu.Unlock()

	to := n.hosts[dst]
	out := delivery{to: to, lost: batch.packets}
	if from.down || n.hosts[src] != from || (n.gate != nil && !n.gate(src, dst)) {
		return out
	}
	if from == to {
		out.open, out.lost = true, 0
		return out
	}

	from.sentLocked(batch)
	if to == nil || to.down {
		return out
	}
	out.link = n.linkLocked(from, to)
	if out.link.Cut {
		return out
	}

	out.open, out.lost = true, 0
	for range batch.packets {
		if out.link.Loss > 0 && n.drawLocked(from, to).Float64() < out.link.Loss {
			out.lost++
			continue
		}
		out.delay = max(out.delay, n.delayLocked(from, to, out.link))
	}
	return out
}

// delayLocked returns the delay of one packet, including the rest of its sender's pause.
func (n *Net) delayLocked(from, to *Host, l Link) time.Duration {
	d := l.Delay + max(0, time.Until(from.paused))
	if l.Jitter > 0 {
		d += time.Duration(n.drawLocked(from, to).Int64N(int64(l.Jitter)))
	}
	return d
}

// duplicate reports whether a delivered datagram arrives a second time, and with what delay.
func (n *Net) duplicate(from *Host, p delivery) (time.Duration, bool) {
	if p.link.Dup == 0 {
		return 0, false
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	if n.drawLocked(from, p.to).Float64() >= p.link.Dup {
		return 0, false
	}
	return n.delayLocked(from, p.to, p.link), true
}

// deliver calls f after delay, or when the host's pause ends if that is later.
func (h *Host) deliver(delay time.Duration, f func()) {
	time.AfterFunc(delay, func() {
		if hold := h.pauseLeft(); hold > 0 {
			time.AfterFunc(hold, f)
			return
		}
		f()
	})
}

// Host has addresses and sockets. Its methods Listen, ListenPacket, Dial and
// Resolve are the sockets of one machine.
type Host struct {
	net   *Net
	name  string
	index uint32

	// Guarded by net.mu.
	down    bool
	paused  time.Time // nothing goes in or out before
	sent    Traffic
	uplink  uplink
	addrs   []netip.Addr
	streams map[netip.AddrPort]*listener
	packets map[netip.AddrPort]*packetConn
	conns   map[*conn]struct{}
	heard   map[netip.Addr]time.Time
}

// Host adds a host that owns addrs.
func (n *Net) Host(name string, addrs ...netip.Addr) *Host {
	host := &Host{
		net:     n,
		name:    name,
		streams: make(map[netip.AddrPort]*listener),
		packets: make(map[netip.AddrPort]*packetConn),
		conns:   make(map[*conn]struct{}),
		heard:   make(map[netip.Addr]time.Time),
	}

	n.mu.Lock()
	n.count++
	host.index = n.count
	n.mu.Unlock()

	for _, a := range addrs {
		host.AddAddr(a)
	}
	return host
}

// String is the name given to Net.Host.
func (h *Host) String() string { return h.name }

// AddAddr gives the host one more address; an address that another host had
// moves to this one.
func (h *Host) AddAddr(a netip.Addr) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.net.hosts[a] = h
	h.addrs = append(h.addrs, a)
}

// RemoveAddr takes an address away.
func (h *Host) RemoveAddr(a netip.Addr) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()

	if h.net.hosts[a] == h {
		delete(h.net.hosts, a)
	}
	for i := range h.addrs {
		if h.addrs[i] == a {
			h.addrs = append(h.addrs[:i:i], h.addrs[i+1:]...)
			return
		}
	}
}

// Sent is what the host has sent so far.
func (h *Host) Sent() Traffic {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	return h.sent
}

func (h *Host) sentLocked(p burst) {
	if p.stream {
		h.sent.Segments += uint64(p.packets)
		h.sent.StreamBytes += uint64(p.bytes)
		return
	}
	h.sent.Datagrams += uint64(p.packets)
	h.sent.DatagramBytes += uint64(p.bytes)
}

// Pause suspends the host for d, like a paused VM: its incoming and outgoing traffic is held and then released
// together. The timers of its programs keep running.
func (h *Host) Pause(d time.Duration) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.paused = time.Now().Add(d)
}

// pauseLeft returns how long the host remains paused.
func (h *Host) pauseLeft() time.Duration {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	return max(0, time.Until(h.paused))
}

// Crash simulates a power failure until Up is called: the host's sockets are closed locally, and its peers are not
// notified.
func (h *Host) Crash() { h.end(true) }

// Kill ends every socket of the host, as a kernel does for a killed process: the
// other ends of its streams see a reset, and dials are refused.
func (h *Host) Kill() { h.end(false) }

// Up ends a Crash.
func (h *Host) Up() {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	h.down = false
}

func (h *Host) end(silent bool) {
	h.net.mu.Lock()
	h.down = silent
	var listeners []*listener
	var packetConns []*packetConn
	var conns []*conn
	for _, l := range h.streams {
		listeners = append(listeners, l)
	}
	for _, p := range h.packets {
		packetConns = append(packetConns, p)
	}
	for c := range h.conns {
		conns = append(conns, c)
	}
	h.net.mu.Unlock()

	for _, l := range listeners {
		_ = l.Close()
	}
	for _, p := range packetConns {
		_ = p.Close()
	}
	for _, c := range conns {
		c.abort()
	}
}

// LastReceive returns the time since anything arrived from the address.
func (h *Host) LastReceive(from netip.Addr) (age time.Duration, ok bool) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	at, ok := h.heard[from]
	return time.Since(at), ok
}

func (h *Host) noteReceived(from netip.Addr) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	if !h.down {
		h.heard[from] = time.Now()
	}
}

// sourceLocked picks the address that h sends from towards dst: one that shares
// dst's first 48 bits (a tunnel's), else the first of the family.
func (h *Host) sourceLocked(dst netip.Addr) (netip.Addr, error) {
	var first netip.Addr
	for _, a := range h.addrs {
		if a == dst {
			return a, nil
		}
		if a.Is4() != dst.Is4() {
			continue
		}
		if p, err := a.Prefix(48); a.Is6() && err == nil && p.Contains(dst) {
			return a, nil
		}
		if !first.IsValid() {
			first = a
		}
	}

	if !first.IsValid() {
		return first, fmt.Errorf("simnet: host %s has no address towards %v", h.name, dst)
	}
	return first, nil
}

// Resolve parses addresses; the network has no names.
func (h *Host) Resolve(_ context.Context, host string) ([]netip.Addr, error) {
	a, err := netip.ParseAddr(host)
	if err != nil {
		return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	}
	return []netip.Addr{a}, nil
}

func (n *Net) portLocked() uint16 {
	n.ports++
	if n.ports < 32768 {
		n.ports = 32768
	}
	return n.ports
}
