package stubs

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"

	"weft/mesh"
	"weft/peer"
)

const (
	linkName = "stubs"
	mtu      = 1420

	// These are the router's values.
	keepaliveSeconds = 25
	initiatorDelay   = 400 * time.Millisecond
)

// link is the TUN interface behind all members' tunnels.
type link struct {
	file  *os.File
	index int
}

// openLink makes all members' addresses local, and starts their WireGuard devices.
func openLink(fleet *Fleet) (*link, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	request, err := unix.NewIfreq(linkName)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return nil, err
	}

	nl, err := netlink.LinkByName(linkName)
	if err != nil {
		return nil, err
	}
	l := &link{file: os.NewFile(uintptr(fd), linkName), index: nl.Attrs().Index}

	errs := []error{
		netlink.LinkSetMTU(nl, mtu),
		netlink.LinkSetUp(nl),
		os.WriteFile("/proc/sys/net/ipv6/ip_nonlocal_bind", []byte("1"), 0),
	}
	for _, p := range []netip.Prefix{Underlay, peer.ControlPrefix(fleet.secret.MeshID().Control())} {
		const loopback = 1
		errs = append(errs, netlink.RouteAdd(&netlink.Route{
			Dst:       ipNet(p),
			LinkIndex: loopback,
			Type:      unix.RTN_LOCAL,
			Scope:     netlink.SCOPE_HOST,
		}))
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}

	for _, m := range fleet.members {
		if m.tunnel, err = newTunnel(m, l); err != nil {
			return nil, err
		}
	}
	go l.dispatch(fleet)
	return l, nil
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// route sends packets for the real host's control address into the tunnels.
func (l *link) route(host netip.Addr) error {
	return netlink.RouteAdd(&netlink.Route{Dst: ipNet(netip.PrefixFrom(host, host.BitLen())), LinkIndex: l.index})
}

// dispatch passes each outgoing packet to the tunnel of the member that has its source address.
func (l *link) dispatch(fleet *Fleet) {
	const ipv6Header = 40
	for b := make([]byte, mtu); ; {
		n, err := l.file.Read(b)
		if err != nil {
			fleet.check("read the TUN interface", err)
			return
		}
		if m := fleet.byAddr[netip.AddrFrom16([16]byte(b[8:24]))]; n >= ipv6Header && m != nil {
			m.tunnel.outgoing <- bytes.Clone(b[:n])
		}
	}
}

// tunnel is a member's WireGuard device. It is also that device's tun.Device.
type tunnel struct {
	device   *device.Device
	link     *link
	outgoing chan []byte
	up       atomic.Bool
}

func newTunnel(m *member, l *link) (*tunnel, error) {
	t := &tunnel{link: l, outgoing: make(chan []byte, 16)}
	t.device = device.NewDevice(t, &socket{at: m.record.Endpoints[0]}, device.NewLogger(device.LogLevelSilent, ""))
	key := m.identity.WireGuardPrivate()
	return t, errors.Join(t.device.IpcSet(fmt.Sprintf("private_key=%x\n", key[:])), t.device.Up())
}

// beginsHandshake reports whether a member initiates the first handshake with a host that it has heard of.
func beginsHandshake(member, host mesh.Record) bool {
	return bytes.Compare(member.WireGuard[:], host.WireGuard[:]) < 0
}

// connect adds the real host to a member's device. The first keepalive starts a handshake, so a member that should
// not begin enables keepalives later, as a router does.
func (f *Fleet) connect(m *member, begin bool) {
	host := f.host.Load()
	preshared := f.secret.WireGuardPSK(m.record.WireGuard, host.WireGuard)
	set := func(lines string) {
		err := m.tunnel.device.IpcSet(fmt.Sprintf("public_key=%x\n%s", host.WireGuard[:], lines))
		f.check("configure a device", err)
	}

	set(fmt.Sprintf("preshared_key=%x\nendpoint=%v\nallowed_ip=%v/128\n",
		preshared[:], host.Endpoints[0], f.hostAddr()))

	delay := initiatorDelay
	if begin {
		delay = 0
	}
	time.AfterFunc(delay, func() { set(fmt.Sprintf("persistent_keepalive_interval=%d\n", keepaliveSeconds)) })
}

// established reports whether a handshake has ever completed.
func (t *tunnel) established() bool {
	if !t.up.Load() {
		state, _ := t.device.IpcGet() // empty after an error
		_, at, ok := strings.Cut(state, "last_handshake_time_sec=")
		t.up.Store(ok && !strings.HasPrefix(at, "0"))
	}
	return t.up.Load()
}

func (t *tunnel) Read(bufs [][]byte, sizes []int, offset int) (int, error) {
	sizes[0] = copy(bufs[0][offset:], <-t.outgoing)
	return 1, nil
}

func (t *tunnel) Write(bufs [][]byte, offset int) (int, error) {
	for i, b := range bufs {
		if _, err := t.link.file.Write(b[offset:]); err != nil {
			return i, err
		}
	}
	return len(bufs), nil
}

func (*tunnel) File() *os.File           { return nil }
func (*tunnel) MTU() (int, error)        { return mtu, nil }
func (*tunnel) Name() (string, error)    { return linkName, nil }
func (*tunnel) Events() <-chan tun.Event { return nil }
func (*tunnel) Close() error             { return nil }
func (*tunnel) BatchSize() int           { return 1 }

// socket is a conn.Bind on one address, without the batch buffers that would take 8 MiB per member.
type socket struct {
	at  netip.AddrPort
	udp *net.UDPConn
}

func (s *socket) Open(uint16) (_ []conn.ReceiveFunc, port uint16, err error) {
	s.udp, err = net.ListenUDP("udp4", net.UDPAddrFromAddrPort(s.at))
	return []conn.ReceiveFunc{s.receive}, s.at.Port(), err
}

func (s *socket) receive(packets [][]byte, sizes []int, from []conn.Endpoint) (int, error) {
	n, at, err := s.udp.ReadFromUDPAddrPort(packets[0])
	if err != nil {
		return 0, err
	}
	sizes[0], from[0] = n, &conn.StdNetEndpoint{AddrPort: at}
	return 1, nil
}

func (s *socket) Send(bufs [][]byte, to conn.Endpoint) error {
	for _, b := range bufs {
		if _, err := s.udp.WriteToUDPAddrPort(b, to.(*conn.StdNetEndpoint).AddrPort); err != nil {
			return err
		}
	}
	return nil
}

func (s *socket) Close() error {
	if s.udp == nil {
		return nil
	}
	return s.udp.Close()
}

func (*socket) ParseEndpoint(text string) (conn.Endpoint, error) {
	at, err := netip.ParseAddrPort(text)
	return &conn.StdNetEndpoint{AddrPort: at}, err
}

func (*socket) SetMark(uint32) error { return nil }
func (*socket) BatchSize() int       { return 1 }
