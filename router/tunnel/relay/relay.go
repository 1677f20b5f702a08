// Package relay connects two hosts that cannot reach each other through a third host that both can reach.
//
// It carries encrypted WireGuard datagrams, so the relay cannot read the traffic. They travel inside the tunnels to the
// relay and need no underlay port. A relay forwards only between hosts that it reaches directly, which rules out loops.
// It also reports each host's observed endpoint to the other for NAT hole punching, even if forwarding is disabled.
package relay

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"weft/internal/limit"
	"weft/internal/sockfd"
	"weft/internal/wait"
	"weft/peer"
	"weft/peer/wireguard"
)

// Host is a directly reachable host.
type Host struct {
	ID  peer.ID
	At  netip.AddrPort // its WireGuard endpoint; zero if it is reached over TCP
	MTU int            // of the path to it, in bytes
	RTT time.Duration  // zero if it is unknown
}

// Options configures a Relay.
type Options struct {
	Self    peer.ID
	Mesh    [5]byte // the part of the mesh ID from which the hosts' control addresses are derived
	Port    int     // relay UDP port, inside the tunnels
	Device  int     // UDP port of this host's WireGuard device
	Forward bool    // forward traffic between other hosts

	Tunnels Tunnels
	Log     *slog.Logger
}

// Tunnels is the part of tunnel.Manager that its Relay calls.
type Tunnels interface {
	// Direct returns the hosts that this one reaches without a relay, lowest RTT first.
	Direct() []Host
	// Planned reports whether a host belongs to the mesh. Only members get a path.
	Planned(peer.ID) bool
	// NotifyNewPath is called when a path comes up or changes its relay, and when a relay reports a new endpoint.
	NotifyNewPath()
	// OpenStream opens a TCP connection to a host that no relay reaches.
	OpenStream(context.Context, peer.ID) (Stream, error)
}

// Relay is both a client of other hosts' relays and a relay for them.
type Relay struct {
	opts         Options
	createdAt    time.Time                        // the timestamps in pings are relative to it
	direct       atomic.Pointer[directHosts]      // nil while nothing is relayed; see cachedDirectHosts
	forwardLimit *limit.Bandwidth[peer.ID]        // limits the bytes forwarded for other hosts
	tcpLimit     *limit.Bandwidth[peer.ID]        // limits the bytes accepted over TCP
	retryLimit   *rate.Limiter                    // limits probes of the next relay after a refusal
	conn         atomic.Pointer[wireguard.Socket] // nil until Run listens

	forwarded, dropped atomic.Uint64 // see Counts

	mu           sync.Mutex // guards the fields below
	paths        map[peer.ID]*relayPath
	introducedAt map[[2]peer.ID]time.Time // when each pair was last sent its observed endpoints
	closed       bool                     // set at shutdown, so that no new path is opened
	goroutines   sync.WaitGroup
}

// directHosts is a snapshot of Tunnels.Direct. Each of these hosts is a candidate relay, but may refuse to forward.
type directHosts struct {
	candidates []peer.ID // in the order of probing: relays already in use first, then by RTT
	byID       map[peer.ID]Host
	slowestRTT time.Duration
	used       atomic.Bool // whether anyone has read this snapshot; if not, maintainPaths discards it
}

const (
	// bytesPerSecond and burstBytes limit what a host forwards, and separately what it accepts over TCP.
	bytesPerSecond = 128 << 20
	burstBytes     = 16 << 20
	// retriesPerSecond limits retries when the mesh splits into two large partitions and every relay refuses.
	retriesPerSecond = 500
	// introduceInterval is how often observed endpoints are reported, since a NAT may change them.
	introduceInterval = 5 * time.Second
	// ipUDPOverhead is the size of the IPv6 and UDP headers around a message inside the tunnel.
	ipUDPOverhead = 40 + 8
	// maxFragmentedSize is the size of a message that carries a packet of the minimum IPv6 MTU, with WireGuard's 32
	// bytes of overhead. Messages up to this size may be fragmented. Larger ones are dropped if they exceed the path
	// MTU, so that path MTU discovery works.
	maxFragmentedSize = headerSize + 32 + 1280
)

// New returns a Relay. It opens no sockets.
func New(o Options) *Relay {
	r := &Relay{
		opts:         o,
		createdAt:    time.Now(),
		forwardLimit: limit.NewBandwidth[peer.ID](bytesPerSecond, burstBytes),
		tcpLimit:     limit.NewBandwidth[peer.ID](bytesPerSecond, burstBytes),
		retryLimit:   rate.NewLimiter(retriesPerSecond, retriesPerSecond),
		paths:        map[peer.ID]*relayPath{},
		introducedAt: map[[2]peer.ID]time.Time{},
	}
	r.direct.Store(&directHosts{})
	return r
}

// Run relays traffic until ctx is canceled, and returns nil. If another program has the relay port, Run logs that, and
// paths can use only TCP.
func (r *Relay) Run(ctx context.Context) error {
	defer r.closePaths()

	conn, err := r.listen(ctx)
	if err != nil {
		// A retry would take the port while its owner restarts, and the owner could then not start.
		r.opts.Log.Error("cannot listen on the relay port; to use relays or be one, free it and restart the router",
			"err", err)
	} else {
		r.conn.Store(conn)
		// Closing conn ends the receiver, for which closePaths waits.
		defer conn.Close()
		r.goroutines.Go(func() { r.receiveFromPeers(conn) })
	}

	for range wait.Poll(ctx, time.Second) {
		r.maintainPaths(ctx, time.Now())
	}
	return nil
}

// listen opens the relay port on this host's control address.
func (r *Relay) listen(ctx context.Context) (*wireguard.Socket, error) {
	// The control address disappears briefly when the device is recreated. IPV6_FREEBIND lets the socket bind to it
	// even then.
	lc := net.ListenConfig{Control: sockfd.SetInt(unix.IPPROTO_IPV6, unix.IPV6_FREEBIND, 1)}

	addr := netip.AddrPortFrom(peer.ControlAddr(r.opts.Mesh, r.opts.Self), uint16(r.opts.Port))
	conn, err := lc.ListenPacket(ctx, "udp6", addr.String())
	if err != nil {
		return nil, err
	}
	return wireguard.NewSocket(conn.(*net.UDPConn)), nil
}

// closePaths closes all paths for good, and waits for the relay's goroutines to end.
func (r *Relay) closePaths() {
	r.mu.Lock()
	r.closed = true
	for _, path := range r.paths {
		path.close()
	}
	r.mu.Unlock()
	r.goroutines.Wait()
}

// cachedDirectHosts returns a recent snapshot of the directly reachable hosts, and marks it as used so that
// maintainPaths keeps it fresh. r.mu must not be held.
func (r *Relay) cachedDirectHosts() *directHosts {
	direct := r.direct.Load()
	if direct == nil {
		direct = r.refreshDirectHosts()
	}
	if !direct.used.Load() {
		direct.used.Store(true)
	}
	return direct
}

// refreshDirectHosts takes a new snapshot of the directly reachable hosts, and orders them as candidate relays. r.mu
// must not be held.
func (r *Relay) refreshDirectHosts() *directHosts {
	direct := &directHosts{byID: map[peer.ID]Host{}}
	for _, h := range r.opts.Tunnels.Direct() {
		direct.candidates = append(direct.candidates, h.ID)
		direct.byID[h.ID] = h
		direct.slowestRTT = max(direct.slowestRTT, h.RTT)
	}

	r.mu.Lock()
	paths := slices.Collect(maps.Values(r.paths))
	r.mu.Unlock()

	// A relay that reaches one host usually reaches others too, so it is probed first. Otherwise, when many hosts
	// become unreachable at once, each of their paths would search through all relays.
	relaysInUse := map[peer.ID]bool{}
	for _, path := range paths {
		if via, _, up := path.state(); up {
			relaysInUse[via] = true
		}
	}
	rank := func(id peer.ID) int {
		if relaysInUse[id] {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(direct.candidates, func(a, b peer.ID) int { return rank(a) - rank(b) })

	r.direct.Store(direct)
	return direct
}

// maintainPaths runs once a second. It probes the relays of each path, falls back to TCP where none answers, and closes
// the paths that are idle or whose host is no longer a member.
func (r *Relay) maintainPaths(ctx context.Context, now time.Time) {
	// Listing the direct hosts sorts all peers, and most hosts never relay. So the snapshot is refreshed only if it has
	// been read since the last call. Otherwise, its next reader takes a new one.
	if direct := r.direct.Load(); direct != nil && direct.used.Load() {
		r.refreshDirectHosts()
	} else {
		r.direct.Store(nil)
	}

	r.mu.Lock()
	paths := slices.Collect(maps.Values(r.paths))
	for pair, at := range r.introducedAt {
		if now.Sub(at) > idleTimeout {
			delete(r.introducedAt, pair)
		}
	}
	r.mu.Unlock()

	for _, path := range paths {
		idle := r.probeRelays(now, path)
		if idle || !r.opts.Tunnels.Planned(path.id) {
			r.mu.Lock()
			delete(r.paths, path.id)
			r.mu.Unlock()
			path.close()
		} else if path.claimTCPDial(now, r.cachedDirectHosts().slowestRTT) {
			r.goroutines.Go(func() { r.dialTCP(ctx, path) })
		}
	}
}

// probeRelays sends the pings that are due for a path. It reports whether the path has been idle for so long that it
// should be closed.
func (r *Relay) probeRelays(now time.Time, path *relayPath) (idle bool) {
	relays, idle := path.planProbes(now, r.cachedDirectHosts().candidates)
	r.ping(path.id, relays)
	return idle
}

// ping pings a host via each of the relays. The pong echoes the timestamp in the ping, so measuring the RTT needs no
// state.
func (r *Relay) ping(id peer.ID, relays []peer.ID) {
	for _, via := range relays {
		timestamp := binary.BigEndian.AppendUint64(nil, uint64(time.Since(r.createdAt)))
		r.send(via, message{kind: kindPing, onward: true, id: id, body: timestamp})
	}
}

// send sends a message through the tunnel to a host.
func (r *Relay) send(to peer.ID, m message) {
	b := m.append(make([]byte, 0, headerSize+len(m.body)))
	r.sendBatch(to, b, len(b))
}

// sendBatch sends consecutive messages of size bytes each through the tunnel to a host. The last may be shorter.
func (r *Relay) sendBatch(to peer.ID, batch []byte, size int) {
	conn := r.conn.Load()
	if conn == nil {
		return
	}

	if h, ok := r.cachedDirectHosts().byID[to]; ok {
		batch, size = trimToMTU(batch, size, h.MTU)
		if size == 0 {
			return
		}
	}

	addr := netip.AddrPortFrom(peer.ControlAddr(r.opts.Mesh, to), uint16(r.opts.Port))
	if err := conn.Write(batch, size, addr); err != nil {
		r.opts.Log.Debug("cannot send a relay message", "to", to.String(), "err", err)
	}
}

// trimToMTU returns the part of a batch that fits the path MTU, and the size of its messages: all of it, only the
// shorter last message, or nothing.
//
// The last message matters because path MTU discovery sends a large packet followed by a small one, and the device may
// put both into one batch. If both were dropped, the lower MTU would never be detected.
func trimToMTU(batch []byte, size, mtu int) ([]byte, int) {
	fits := func(n int) bool { return n+ipUDPOverhead <= mtu || n <= maxFragmentedSize }
	lastSize := (len(batch)-1)%size + 1
	switch {
	case fits(size):
		return batch, size
	case fits(lastSize):
		return batch[len(batch)-lastSize:], lastSize
	}
	return nil, 0
}

// receiveFromPeers forwards or delivers the messages that arrive through the tunnels, until conn is closed.
func (r *Relay) receiveFromPeers(conn *wireguard.Socket) {
	buf := make([]byte, wireguard.MaxBatch)
	for {
		batch, size, from, err := conn.Read(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			r.opts.Log.Debug("cannot read from the relay socket", "err", err)
			continue
		}

		// A control address ends with its host's ID. The sender cannot forge it, because WireGuard accepts that source
		// address only from that host's tunnel, and the firewall drops what reaches this port by any other interface,
		// including loopback.
		source := from.Addr().As16()
		sender := peer.ID(source[6:])
		for part := range splitBatch(batch, size) {
			msg, err := parseMessage(part[:min(size, len(part))])
			switch {
			case err != nil:
				r.opts.Log.Debug("ignoring an invalid relay message", "from", sender.String(), "err", err)
			case msg.onward:
				r.forward(time.Now(), sender, msg, part, size)
			default:
				r.deliver(time.Now(), sender, msg, part, size)
			}
		}
	}
}

// forward acts as the relay: it passes messages on to the host that their header names. part holds messages of size
// bytes with the same header, and msg is the first of them. forward overwrites the headers in part.
func (r *Relay) forward(now time.Time, from peer.ID, msg message, part []byte, size int) {
	direct := r.cachedDirectHosts()
	sender, senderIsDirect := direct.byID[from]
	receiver, receiverIsDirect := direct.byID[msg.id]

	// Introduce the hosts even if forwarding is disabled: this may be the only host that both reach, and they need each
	// other's endpoint to traverse their NATs.
	if msg.kind == kindPing && senderIsDirect && receiverIsDirect {
		defer r.introduce(now, sender, receiver)
	}

	if !r.opts.Forward || !senderIsDirect || !receiverIsDirect {
		// A refusal lets the sender probe its next candidate immediately.
		if msg.kind == kindPing {
			r.send(from, message{kind: kindRefuse, id: msg.id})
		}
		return
	}

	count := uint64((len(part) + size - 1) / size)
	if !r.forwardLimit.Allow(now, from, len(part)) {
		r.dropped.Add(count)
		return
	}
	r.forwarded.Add(count)

	// The receiver takes the origin of a message from its header, so replace the destination there with the sender that
	// the tunnel has authenticated.
	header := message{kind: msg.kind, id: from}.append(nil)
	for b := range slices.Chunk(part, size) {
		copy(b, header)
	}
	r.sendBatch(receiver.ID, part, size)
}

// introduce sends two hosts each other's observed endpoint, for hole punching. It sends nothing if either is reached
// over TCP, so an introduction also tells them that this relay reaches both over UDP.
func (r *Relay) introduce(now time.Time, a, b Host) {
	r.mu.Lock()
	pair := [2]peer.ID{a.ID, b.ID}
	due := now.Sub(r.introducedAt[pair]) >= introduceInterval
	if due {
		r.introducedAt[pair] = now
	}
	r.mu.Unlock()

	if due && a.At.IsValid() && b.At.IsValid() {
		r.send(b.ID, message{kind: kindEndpoint, id: a.ID, body: encodeEndpoint(a.At)})
		r.send(a.ID, message{kind: kindEndpoint, id: b.ID, body: encodeEndpoint(b.At)})
	}
}

// deliver handles messages for this host that have arrived from the relay via. part holds messages of size bytes with
// the same header, and msg is the first of them. deliver may overwrite part.
func (r *Relay) deliver(now time.Time, via peer.ID, msg message, part []byte, size int) {
	if msg.kind == kindPing {
		r.send(via, message{kind: kindPong, onward: true, id: msg.id, body: msg.body})
	}

	// Data or a ping means that the other host wants to reach this one, so it opens a path. The other kinds only update
	// a path that exists.
	path, err := r.pathTo(now, msg.id, msg.kind == kindData || msg.kind == kindPing)
	if path == nil {
		if err != nil {
			r.opts.Log.Warn("cannot open a relay path", "peer", msg.id.String(), "err", err)
		}
		return
	}

	switch msg.kind {
	case kindEndpoint:
		endpoint, err := parseEndpoint(msg.body)
		if err != nil {
			return
		}
		if isNew := path.recordEndpoint(now, via, endpoint); isNew {
			r.opts.Tunnels.NotifyNewPath()
		}
	case kindRefuse:
		nextRelays := path.recordRefusal(now, via)
		if r.retryLimit.Allow() {
			r.ping(path.id, nextRelays)
		}
	case kindData, kindPong:
		if changed := path.recordReceived(now, via, r.pongRTT(msg)); changed {
			r.opts.Log.Info("connected to a peer via a relay", "peer", msg.id.String(), "relay", via.String())
			r.opts.Tunnels.NotifyNewPath()
		}
		if msg.kind == kindData {
			// The device expects bare WireGuard datagrams, so strip the headers, reusing the buffer.
			bodies := part[:0]
			for b := range slices.Chunk(part, size) {
				bodies = append(bodies, b[headerSize:]...)
			}
			r.writeToDevice(path, bodies, size-headerSize)
		}
	}
}

// pongRTT returns the round-trip time measured by a pong, or zero if it is unknown.
func (r *Relay) pongRTT(m message) time.Duration {
	if m.kind != kindPong || len(m.body) != 8 {
		return 0
	}
	return max(0, time.Since(r.createdAt)-time.Duration(binary.BigEndian.Uint64(m.body)))
}

// writeToDevice passes received datagrams to the WireGuard device. They come from the path's loopback port, so
// WireGuard sends its replies there. They are dropped while the path drains: see [Relay.Leave].
func (r *Relay) writeToDevice(path *relayPath, batch []byte, size int) {
	if path.isDraining(time.Now()) {
		return
	}
	device := netip.AddrPortFrom(localhost, uint16(r.opts.Device))
	if err := path.loopback.Write(batch, size, device); err != nil {
		r.opts.Log.Debug("cannot deliver datagrams to the WireGuard device", "err", err)
	}
}

// pathTo returns the relay path to a host. It opens a missing one if create is set and the host is a member. If that
// leaves no path, and after shutdown, it returns nil without an error.
func (r *Relay) pathTo(now time.Time, id peer.ID, create bool) (*relayPath, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.closed {
		return nil, nil
	}
	if path := r.paths[id]; path != nil || !create || !r.opts.Tunnels.Planned(id) {
		return path, nil
	}

	path, err := newRelayPath(id, now)
	if err != nil {
		return nil, fmt.Errorf("open a port for %v: %w", id, err)
	}
	r.paths[id] = path
	r.goroutines.Go(func() { r.sendFromDevice(path) })
	return path, nil
}

// sendFromDevice reads the datagrams that the WireGuard device sends to a path's loopback port, and passes them on over
// TCP or via the relay. It drops them while the path has neither, and returns when the path is closed.
func (r *Relay) sendFromDevice(path *relayPath) {
	buf, messages := make([]byte, wireguard.MaxBatch), []byte(nil)
	for {
		batch, size, from, err := path.loopback.Read(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		// Any local user can send to a loopback port, so accept only datagrams from the device's port. ICMP errors are
		// ignored too.
		if err != nil || size == 0 || int(from.Port()) != r.opts.Device {
			continue
		}

		via, tcp := path.markUsed(time.Now())
		if tcp != nil {
			if tcp.SendBatch(batch, size) != nil {
				// Closing makes serveTCP return and take the connection off the path.
				tcp.Close()
			}
			continue
		}
		if via.IsZero() {
			continue
		}

		// Each datagram gets a header that names the destination, and they travel to the relay as one batch.
		messages = messages[:0]
		for datagram := range slices.Chunk(batch, size) {
			messages = message{kind: kindData, onward: true, id: path.id, body: datagram}.append(messages)
		}
		r.sendBatch(via, messages, headerSize+size)
	}
}

// Want requests a relay path to a host. Call it repeatedly for as long as the path is needed.
func (r *Relay) Want(id peer.ID) {
	now := time.Now()
	path, err := r.pathTo(now, id, true)
	if err != nil {
		r.opts.Log.Warn("cannot open a relay path", "err", err)
	}
	if path == nil {
		return
	}

	// Probe for a new request immediately, rather than up to a second later in maintainPaths.
	if isNew := path.markWanted(now); isNew {
		r.probeRelays(now, path)
	}
}

// Leave must be called before a peer moves from a relay to a direct path. It drops relayed packets still in flight:
// WireGuard roams to the source of the last packet, so they would make both hosts flap between the paths.
func (r *Relay) Leave(id peer.ID) {
	if path, _ := r.pathTo(time.Now(), id, false); path != nil {
		path.startDraining(time.Now())
	}
}

// Counts returns how many datagrams this host has forwarded, and how many the relay and TCP rate limits have dropped.
func (r *Relay) Counts() (forwarded, dropped uint64) { return r.forwarded.Load(), r.dropped.Load() }

// Way returns the path to a recently requested host: the local endpoint for the WireGuard device, the relay in use (id
// itself over TCP, and zero if the path is down), and the endpoints that relays have observed.
func (r *Relay) Way(id peer.ID) (device netip.AddrPort, via peer.ID, seen []netip.AddrPort) {
	r.mu.Lock()
	path := r.paths[id]
	r.mu.Unlock()
	if path == nil {
		return netip.AddrPort{}, peer.ID{}, nil
	}

	via, seen, up := path.state()
	if !up {
		via = peer.ID{}
	}
	return path.endpoint(), via, seen
}
