package mesh

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"

	"weft/internal/limit"
	"weft/internal/wait"
	"weft/mesh/session"
)

const (
	maxPacket     = 64 << 10
	maxDatagram   = 1500    // larger datagrams are dropped
	maxStream     = 4 << 20 // bytes of one stream: enough for the states of 4,096 hosts
	gossipStreams = 64      // concurrent inbound streams; more wait in the listen backlog
	memberStreams = 4       // of one member
)

// transport carries memberlist over a SocketFactory: one datagram socket and one listener on the control
// address. It returns errors of the sockets unchanged, since memberlist checks for *net.OpError by
// type assertion.
type transport struct {
	gossipHooks
	network        SocketFactory
	advertisedAddr netip.AddrPort // the advertised address
	listenAddr     netip.AddrPort // the listening address; see Options.GossipListen
	controlPrefix  netip.Prefix   // all control addresses; packets from elsewhere are dropped
	key            cipher.AEAD    // memberlist's encryption key
	pc             net.PacketConn
	ln             net.Listener
	packets        chan *memberlist.Packet
	streams        chan net.Conn
	streamSlots    chan struct{}
	memberShare    *limit.Conns // limits the streams of one member
	dialledConns   *connTracker
	ctx            context.Context // ends with Shutdown
	cancel         context.CancelFunc
	wg             sync.WaitGroup
}

var _ memberlist.NodeAwareTransport = (*transport)(nil)

// gossipHooks are called for received data.
type gossipHooks struct {
	// dispatch handles a datagram in this package's format, and reports whether to pass any other to memberlist. It
	// must not retain b.
	dispatch func(from netip.Addr, b []byte) (pass bool)
	blame    func(from netip.Addr, err error) // called for each refused stream or datagram
}

func gossipListenError(proto string, at netip.AddrPort, err error) error {
	if errors.Is(err, syscall.EADDRINUSE) {
		return &portTakenError{"gossip", proto, int(at.Port()), "bind it to specific addresses", err}
	}
	return fmt.Errorf("listen for gossip on %s %v: %w", proto, at, err)
}

// newTransport opens the sockets and reads them until Shutdown. self is the advertised address, port is the local port
// on which its traffic arrives, and key is memberlist's encryption key.
func newTransport(
	ctx context.Context,
	network SocketFactory,
	self netip.AddrPort,
	port int,
	controlPrefix netip.Prefix,
	key []byte,
	hooks gossipHooks,
) (*transport, error) {
	aead, err := newGossipCipher(key)
	if err != nil {
		return nil, fmt.Errorf("initialize gossip encryption: %w", err)
	}

	// memberlist uses one port for TCP streams and UDP datagrams.
	listenAddr := netip.AddrPortFrom(self.Addr(), uint16(port))
	ln, err := network.Listen(ctx, listenAddr)
	if err != nil {
		return nil, gossipListenError("TCP", listenAddr, err)
	}
	pc, err := network.ListenPacket(ctx, listenAddr)
	if err != nil {
		_ = ln.Close()
		return nil, gossipListenError("UDP", listenAddr, err)
	}

	t := &transport{
		gossipHooks:    hooks,
		network:        network,
		advertisedAddr: self,
		listenAddr:     listenAddr,
		controlPrefix:  controlPrefix,
		key:            aead,
		pc:             pc,
		ln:             ln,
		packets:        make(chan *memberlist.Packet),
		streams:        make(chan net.Conn),
		streamSlots:    make(chan struct{}, gossipStreams),
		memberShare:    limit.NewConns(gossipStreams, memberStreams),
		dialledConns:   newConnTracker(),
	}

	// Only Shutdown ends the transport, because memberlist may still use it after ctx has been cancelled.
	t.ctx, t.cancel = context.WithCancel(context.WithoutCancel(ctx))
	t.wg.Go(t.readPackets)
	t.wg.Go(t.acceptStreams)
	return t, nil
}

// newGossipCipher returns memberlist's cipher, which is AES-GCM with the nonce before the ciphertext.
func newGossipCipher(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// readPackets reads the gossip port until Shutdown. Two protocols share it: this package's own datagrams go to
// dispatch, and memberlist's are checked and then passed on to memberlist.
func (t *transport) readPackets() {
	buf := make([]byte, maxPacket)
	for {
		n, from, err := t.pc.ReadFrom(buf)
		if err != nil {
			if t.pauseAndCheckShutdown() {
				return
			}
			continue
		}

		udpAddr, ok := from.(*net.UDPAddr)
		// Gossip comes only from control addresses, which the tunnels authenticate.
		if n == 0 || n > maxDatagram || !ok || !t.controlPrefix.Contains(udpAddr.AddrPort().Addr().Unmap()) {
			continue
		}
		sender := udpAddr.AddrPort().Addr().Unmap()
		// dispatch returns false if it has handled or dropped the datagram.
		if !t.dispatch(sender, buf[:n]) {
			continue
		}

		// memberlist trusts whatever decrypts, and malformed content could crash it.
		if err := checkSealedDatagram(t.key, buf[:n]); err != nil {
			t.blame(sender, err)
			continue
		}

		// memberlist keeps the buffer.
		p := &memberlist.Packet{Buf: bytes.Clone(buf[:n]), From: from, Timestamp: time.Now()}
		select {
		case t.packets <- p:
		case <-t.ctx.Done():
			return
		}
	}
}

// acceptStreams passes inbound TCP connections from members to memberlist, until Shutdown.
func (t *transport) acceptStreams() {
	for {
		// Take a slot before accepting, so that excess connections wait in the listen backlog.
		select {
		case t.streamSlots <- struct{}{}:
		case <-t.ctx.Done():
			return
		}

		accepted, err := t.ln.Accept()
		if err != nil {
			<-t.streamSlots
			if t.pauseAndCheckShutdown() {
				return
			}
			continue
		}

		from := session.AddrPortOf(accepted.RemoteAddr()).Addr()
		// The limit per member keeps one of them from taking all slots.
		if !t.controlPrefix.Contains(from) || !t.memberShare.Acquire(from) {
			_ = accepted.Close()
			<-t.streamSlots
			continue
		}

		// Both limits are released when memberlist closes the stream.
		s := t.newStream(accepted, from, func() { t.memberShare.Release(from); <-t.streamSlots })
		select {
		case t.streams <- s:
		case <-t.ctx.Done():
			_ = s.Close()
			return
		}
	}
}

// newStream wraps a connection with a member; release is called when it is closed.
func (t *transport) newStream(c net.Conn, remote netip.Addr, release func()) *stream {
	return &stream{Conn: c, key: t.key, blame: func(err error) { t.blame(remote, err) }, release: release}
}

// pauseAndCheckShutdown waits a moment, so that a broken socket does not use up a core. It reports whether the
// transport has ended.
func (t *transport) pauseAndCheckShutdown() bool {
	return wait.Sleep(t.ctx, 100*time.Millisecond) != nil
}

func (t *transport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return t.advertisedAddr.Addr().AsSlice(), int(t.advertisedAddr.Port()), nil
}

func (t *transport) WriteTo(b []byte, addr string) (time.Time, error) {
	return t.WriteToAddress(b, memberlist.Address{Addr: addr})
}

func (t *transport) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	to, err := netip.ParseAddrPort(a.Addr)
	if err != nil {
		return time.Time{}, fmt.Errorf("send gossip to %q: %w", a.Addr, err)
	}
	return time.Now(), t.send(b, to)
}

func (t *transport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

func (t *transport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	to, err := netip.ParseAddrPort(a.Addr)
	if err != nil {
		return nil, fmt.Errorf("dial gossip of %q: %w", a.Addr, err)
	}

	ctx, cancel := context.WithTimeout(t.ctx, min(timeout, tunnelTryTimeout))
	defer cancel()
	c, err := t.dialledConns.dial(ctx, t.network, t.redirectSelf(to), a.Name)
	if err != nil {
		return nil, err
	}
	return t.newStream(c, to.Addr(), func() {}), nil
}

// hangUp aborts the dials and streams that memberlist has opened to a node name. Otherwise memberlist would wait for an
// unresponsive peer until its own timeout.
func (t *transport) hangUp(name string) {
	t.dialledConns.closeMatching(func(c *trackedConn) bool { return c.dialName == name })
}

// send sends a datagram.
func (t *transport) send(b []byte, to netip.AddrPort) error {
	_, err := t.pc.WriteTo(b, net.UDPAddrFromAddrPort(t.redirectSelf(to)))
	return err
}

// redirectSelf maps this host's advertised address to its listening address, and returns any other unchanged. After a
// restart, memberlist pings this host's previous instance at the advertised address. That ping crosses no tunnel, so it
// is not redirected, and GossipPort may belong to another local program.
func (t *transport) redirectSelf(to netip.AddrPort) netip.AddrPort {
	if to == t.advertisedAddr {
		return t.listenAddr
	}
	return to
}

func (t *transport) PacketCh() <-chan *memberlist.Packet { return t.packets }
func (t *transport) StreamCh() <-chan net.Conn           { return t.streams }

// Shutdown closes the sockets and all dialled streams. It returns when nothing reads the sockets
// any more.
func (t *transport) Shutdown() error {
	t.cancel()
	_ = t.ln.Close()
	_ = t.pc.Close()
	t.dialledConns.closeMatching(func(*trackedConn) bool { return true })
	t.wg.Wait()
	return nil
}
