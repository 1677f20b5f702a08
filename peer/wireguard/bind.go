package wireguard

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
)

// bind is wireguard-go's transport: an IPv4 and an IPv6 UDP socket on one port. It replaces conn.StdNetBind, which
// sends IPv6 packets to the wrong address once there are also IPv4 peers, and replies from the wrong source
// address with UDP_GRO.
type bind struct {
	mu     sync.Mutex // guards the fields below
	v4, v6 *udpSocket // nil: closed, or the kernel lacks the address family
}

func (b *bind) Open(port uint16) ([]conn.ReceiveFunc, uint16, error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.v4 != nil || b.v6 != nil {
		return nil, 0, conn.ErrBindAlreadyOpen
	}
	for tries := 1; ; tries++ {
		receivers, boundPort, err := b.openLocked(port)
		if port != 0 || !errors.Is(err, unix.EADDRINUSE) || tries == 100 {
			return receivers, boundPort, err
		}
		// The kernel chose a port for IPv4 that is taken for IPv6.
	}
}

// openLocked opens a socket for each address family that the kernel has, and returns their receive functions and the
// port. If port is 0, the IPv6 socket takes the port that the kernel has chosen for IPv4.
func (b *bind) openLocked(port uint16) (receivers []conn.ReceiveFunc, _ uint16, err error) {
	if b.v4, port, err = openUDP("udp4", port); err != nil && !errors.Is(err, unix.EAFNOSUPPORT) {
		return nil, 0, err
	}
	if b.v6, port, err = openUDP("udp6", port); err != nil && !errors.Is(err, unix.EAFNOSUPPORT) {
		return nil, 0, errors.Join(err, b.closeLocked())
	}

	for _, s := range b.socketsLocked() {
		receivers = append(receivers, s.receiveBatch)
	}

	// The kernel has neither family, so err is still EAFNOSUPPORT.
	if len(receivers) == 0 {
		return nil, 0, err
	}
	return receivers, port, nil
}

// socketsLocked returns the sockets that are open.
func (b *bind) socketsLocked() []*udpSocket {
	return slices.DeleteFunc([]*udpSocket{b.v4, b.v6}, func(s *udpSocket) bool { return s == nil })
}

func (b *bind) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.closeLocked()
}

func (b *bind) closeLocked() error {
	var errs []error
	for _, s := range b.socketsLocked() {
		errs = append(errs, s.Close())
	}
	b.v4, b.v6 = nil, nil
	return errors.Join(errs...)
}

func (b *bind) SetMark(mark uint32) error {
	b.mu.Lock()
	defer b.mu.Unlock()

	var errs []error
	for _, s := range b.socketsLocked() {
		errs = append(errs, s.setOption(unix.SOL_SOCKET, unix.SO_MARK, int(mark)))
	}
	return errors.Join(errs...)
}

func (b *bind) Send(packets [][]byte, to conn.Endpoint) error {
	endpoint, ok := to.(*udpEndpoint)
	if !ok {
		return conn.ErrWrongEndpointType
	}

	b.mu.Lock()
	sock := b.v4
	if endpoint.Addr().Is6() {
		sock = b.v6
	}
	b.mu.Unlock()

	if sock == nil {
		return unix.EAFNOSUPPORT
	}
	return sock.sendBatch(packets, endpoint)
}

func (b *bind) ParseEndpoint(text string) (conn.Endpoint, error) {
	ap, err := netip.ParseAddrPort(text)
	if err != nil {
		return nil, fmt.Errorf("parse endpoint: %w", err)
	}
	return newEndpoint(unmapped(ap), netip.Addr{}), nil
}

func (*bind) BatchSize() int { return conn.IdealBatchSize }

// udpEndpoint is a peer's address and the local source address to use for it. A NAT or firewall on the path would
// drop packets from another source.
type udpEndpoint struct {
	netip.AddrPort              // never an IPv4-mapped IPv6 address
	udpAddr        *net.UDPAddr // the same address, converted once for the socket calls
	src            netip.Addr   // invalid: the kernel chooses
	noSrc          atomic.Bool  // set by ClearSrc: ignore src, and let the kernel choose
}

func newEndpoint(to netip.AddrPort, src netip.Addr) *udpEndpoint {
	return &udpEndpoint{AddrPort: to, udpAddr: net.UDPAddrFromAddrPort(to), src: src}
}

func (e *udpEndpoint) ClearSrc() { e.noSrc.Store(true) }

func (e *udpEndpoint) SrcIP() netip.Addr {
	if e.noSrc.Load() {
		return netip.Addr{}
	}
	return e.src
}

func (e *udpEndpoint) SrcToString() string { return e.SrcIP().String() }
func (e *udpEndpoint) DstToString() string { return e.String() }
func (e *udpEndpoint) DstIP() netip.Addr   { return e.Addr() }

func (e *udpEndpoint) DstToBytes() []byte {
	b, _ := e.MarshalBinary() // never fails
	return b
}
