package mesh

import (
	"context"
	"net"
	"net/netip"
)

// hostNetwork is the SocketFactory backed by this machine's sockets.
type hostNetwork struct{}

// maxSegment is the MSS of all TCP connections. Inside the tunnel, packets must fit weftwg's minimum MTU of
// 1,280. On the underlay, a join must not hang if the path MTU is below the NIC's and ICMP errors are
// dropped.
const maxSegment = 1100

// gossipBuffer is the size of the receive buffer. Bursts of gossip come while the router is busy.
const gossipBuffer = 2 << 20

// inTunnel reports whether an address may be a control address, which is an IPv6 ULA. It matches other ULAs too, on
// which the socket options for tunnels are harmless.
func inTunnel(a netip.Addr) bool { return a.Is6() && a.IsPrivate() }

func (hostNetwork) Listen(ctx context.Context, addr netip.AddrPort) (net.Listener, error) {
	lc := net.ListenConfig{Control: controlSocket(addr.Addr())}
	return lc.Listen(ctx, "tcp", addr.String())
}

func (hostNetwork) ListenPacket(ctx context.Context, addr netip.AddrPort) (net.PacketConn, error) {
	lc := net.ListenConfig{Control: controlSocket(addr.Addr())}
	pc, err := lc.ListenPacket(ctx, "udp", addr.String())
	if u, ok := pc.(*net.UDPConn); ok && err == nil {
		// Some systems refuse a large buffer, so halve the size until one is accepted.
		for size := gossipBuffer; size >= 64<<10 && u.SetReadBuffer(size) != nil; size /= 2 {
		}
	}
	return pc, err
}

func (hostNetwork) Dial(ctx context.Context, addr netip.AddrPort) (net.Conn, error) {
	d := net.Dialer{Control: controlSocket(addr.Addr()), KeepAlive: -1}
	return d.DialContext(ctx, "tcp", addr.String())
}

func (hostNetwork) Resolve(ctx context.Context, host string) ([]netip.Addr, error) {
	if a, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{a}, nil
	}
	as, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	for i := range as {
		as[i] = as[i].Unmap()
	}
	return as, err
}
