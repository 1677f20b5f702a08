package multicast

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"weft/host"
	"weft/host/probe"
	"weft/internal/sockfd"
	"weft/router/payload"
)

// bridgeSocket is a packet(7) socket that captures what containers send to the bridge and writes to individual
// container interfaces. Captured packets have passed the firewall, so their source address is genuine.
type bridgeSocket struct {
	file       *os.File
	raw        syscall.RawConn
	boundIndex int          // index of the bound interface, or 0
	groups     []netip.Addr // groups that the filter accepts
	mtu        atomic.Int32 // of the bridge and of its containers
}

// socketBuffer holds a quarter of a second of traffic at one container's rate limit.
const socketBuffer = 4 << 20

// openBridgeSocket opens the packet socket, which bindAndFilter later binds to the bridge.
func openBridgeSocket() (*bridgeSocket, error) {
	// Without a protocol, the socket receives nothing until it is bound.
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	// This error comes from systemd's RestrictAddressFamilies.
	if errors.Is(err, unix.EAFNOSUPPORT) {
		err = fmt.Errorf("%w: systemd may still have the unit of an earlier release: "+
			"systemctl daemon-reload && systemctl restart weft", err)
	}
	if err != nil {
		return nil, fmt.Errorf("open a socket for multicast: %w", err)
	}

	// The larger buffer is best effort.
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, socketBuffer)
	s := &bridgeSocket{file: os.NewFile(uintptr(fd), "multicast")}
	if s.raw, err = s.file.SyscallConn(); err != nil {
		return nil, errors.Join(err, s.file.Close())
	}
	return s, nil
}

// Protocol numbers in the byte order of packet(7). The socket binds to all protocols: an IPv4-only socket
// runs after the kernel's IPv4 stack, which would cost a header copy for every packet on the bridge, or 10% of
// its throughput.
var (
	allProtocols = probe.EtherType(unix.ETH_P_ALL)
	ipv4Protocol = probe.EtherType(unix.ETH_P_IP)
)

// linkIndex returns an interface's index.
func (s *bridgeSocket) linkIndex(link string) (index int, ok bool) {
	return s.ioctl(link, unix.SIOCGIFINDEX)
}

// ioctl reads an integer attribute of an interface (netdevice(7)).
func (s *bridgeSocket) ioctl(link string, what uint) (answer int, ok bool) {
	r, err := unix.NewIfreq(link)
	if err == nil {
		err = sockfd.Do(s.file, func(fd int) error { return unix.IoctlIfreq(fd, what, r) })
	}
	if err != nil {
		return 0, false
	}
	return int(r.Uint32()), true
}

// bindAndFilter binds the socket to the bridge, which may have been recreated, and makes it accept IGMP and the given
// groups. A BPF filter drops other packets without copying them.
func (s *bridgeSocket) bindAndFilter(groups []netip.Addr) error {
	if s.boundIndex == 0 || !slices.Equal(groups, s.groups) {
		err := s.attachFilter(groups)
		// A long filter does not fit if net.core.optmem_max is smaller than usual. Then accept all groups.
		if errors.Is(err, unix.ENOMEM) {
			err = s.attachFilter([]netip.Addr{payload.EveryGroup, payload.Broadcast})
		}
		if err != nil {
			return fmt.Errorf("filter multicast: %w", err)
		}
		s.groups = groups
	}

	// writePacket fragments packets to the bridge's MTU.
	if mtu, ok := s.ioctl(host.Bridge, unix.SIOCGIFMTU); ok {
		s.mtu.Store(int32(mtu))
	}

	// A missing bridge is no error, because a later call binds to it once it exists.
	index, ok := s.linkIndex(host.Bridge)
	if !ok || index == s.boundIndex {
		return nil
	}

	// The socket must capture only what containers send, and not what the host sends on the bridge.
	if err := sockfd.Do(s.file, func(fd int) error {
		return errors.Join(unix.SetsockoptInt(fd, unix.SOL_PACKET, unix.PACKET_IGNORE_OUTGOING, 1),
			unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: allProtocols, Ifindex: index}))
	}); err != nil {
		return fmt.Errorf("listen on %s: %w", host.Bridge, err)
	}
	s.boundIndex = index
	return nil
}

// readPacket waits for the next packet, reads it into b, and returns its length.
func (s *bridgeSocket) readPacket(b []byte) (n int, err error) {
	waitErr := s.raw.Read(func(fd uintptr) bool {
		n, _, err = unix.Recvfrom(int(fd), b, 0)
		return !errors.Is(err, unix.EAGAIN)
	})
	return n, errors.Join(waitErr, err)
}

// writePacket sends a multicast or broadcast packet to the container behind an interface, in fragments if necessary.
func (s *bridgeSocket) writePacket(index int, pkt packet) error {
	to := &unix.SockaddrLinklayer{
		Protocol: ipv4Protocol,
		Ifindex:  index,
		Halen:    6,
		Addr:     [8]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff},
	}
	// A group maps to a MAC address as in RFC 1112, section 6.4.
	if pkt.dst.IsMulticast() {
		g := pkt.dst.As4()
		to.Addr = [8]byte{0x01, 0x00, 0x5e, g[1] & 0x7f, g[2], g[3]}
	}

	return sockfd.Do(s.file, func(fd int) error {
		// The send must not block, because one goroutine delivers to all containers.
		for f := range pkt.fragments(int(s.mtu.Load())) {
			if err := unix.Sendto(fd, f, unix.MSG_DONTWAIT, to); err != nil {
				return err
			}
		}
		return nil
	})
}

// takeDropCount returns how many packets the kernel has dropped since the last call.
func (s *bridgeSocket) takeDropCount() (n uint64) {
	_ = sockfd.Do(s.file, func(fd int) error {
		stats, err := unix.GetsockoptTpacketStats(fd, unix.SOL_PACKET, unix.PACKET_STATISTICS)
		if err == nil {
			n = uint64(stats.Drops)
		}
		return err
	})
	return n
}

func (s *bridgeSocket) attachFilter(groups []netip.Addr) error {
	code, err := bpf.Assemble(filterFor(groups))
	if err != nil {
		return err
	}
	prog := unix.SockFprog{Len: uint16(len(code)), Filter: (*unix.SockFilter)(unsafe.Pointer(&code[0]))}
	return sockfd.Do(s.file, func(fd int) error {
		return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &prog)
	})
}

// maxFilterGroups limits the groups in a filter. The old and the new program together must fit in
// net.core.optmem_max, which is 20 KiB on many kernels.
const maxFilterGroups = 200

// filterFor returns a classic BPF program that accepts IGMP and the IPv4 packets for the given groups.
// payload.Broadcast stands for all broadcasts, and payload.EveryGroup for all multicast.
func filterFor(groups []netip.Addr) (code []bpf.Instruction) {
	const unicast, broadcast = 0, 1 // PACKET_HOST and PACKET_BROADCAST
	// returnIf ends the program if the loaded value passes the test. The result is the number of bytes to capture.
	returnIf := func(test bpf.JumpTest, value, length uint32) {
		code = append(code, bpf.JumpIf{Cond: test, Val: value, SkipFalse: 1}, bpf.RetConstant{Val: length})
	}
	const drop, pass = 0, 1 << 18

	// All unicast is routed, and thus addressed to the host. It is most of the traffic, so it is dropped first.
	code = append(code, bpf.LoadExtension{Num: bpf.ExtType})
	returnIf(bpf.JumpEqual, unicast, drop)
	code = append(code, bpf.LoadExtension{Num: bpf.ExtProto})
	returnIf(bpf.JumpNotEqual, unix.ETH_P_IP, drop)
	if slices.Contains(groups, payload.Broadcast) {
		code = append(code, bpf.LoadExtension{Num: bpf.ExtType})
		returnIf(bpf.JumpEqual, broadcast, pass)
	}

	// The socket has no link-layer header, so offsets count from the IP header.
	code = append(code, bpf.LoadAbsolute{Off: ipProtocolAt, Size: 1})
	returnIf(bpf.JumpEqual, unix.IPPROTO_IGMP, pass)

	code = append(code, bpf.LoadAbsolute{Off: ipDestinationAt, Size: 4})
	// 224.0.0.1 reaches every container, like a broadcast.
	if slices.Contains(groups, payload.Broadcast) {
		returnIf(bpf.JumpEqual, binary.BigEndian.Uint32(allSystems.AsSlice()), pass)
	}

	// Multicast addresses begin at EveryGroup. Too long a list is replaced by this test too.
	if slices.Contains(groups, payload.EveryGroup) || len(groups) > maxFilterGroups {
		returnIf(bpf.JumpGreaterOrEqual, binary.BigEndian.Uint32(payload.EveryGroup.AsSlice()), pass)
		groups = nil
	}
	for _, g := range groups {
		returnIf(bpf.JumpEqual, binary.BigEndian.Uint32(g.AsSlice()), pass)
	}
	return append(code, bpf.RetConstant{Val: drop})
}
