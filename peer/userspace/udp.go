package userspace

import (
	"errors"
	"runtime"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"weft/internal/sockfd"
	"weft/peer/internal/udpmsg"
)

const (
	// socketBuffer is the requested send and receive buffer size.
	socketBuffer = 4 << 20
	udpHeader    = 8

	sockaddrSize = unix.SizeofSockaddrInet6 // also large enough for IPv4
)

// socket is a UDP socket of one IP version.
type socket struct {
	fd          int
	ip6         bool
	gso         atomic.Bool // the kernel supports UDP GSO
	mayFragment atomic.Bool // fragmentation is enabled
}

// openSocket opens a non-blocking socket. Port 0 leaves the choice to the kernel. If shared is set, several sockets can
// bind the port, and the kernel spreads the senders over them.
func openSocket(ip6 bool, port, mark int, shared bool) (*socket, error) {
	family := unix.AF_INET
	var at unix.Sockaddr = &unix.SockaddrInet4{Port: port}
	if ip6 {
		family, at = unix.AF_INET6, &unix.SockaddrInet6{Port: port}
	}

	fd, err := unix.Socket(family, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}

	s := &socket{fd: fd, ip6: ip6}
	if err := errors.Join(s.setOptions(mark, shared), unix.Bind(fd, at)); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return s, nil
}

func (s *socket) setOption(level, option, value int) error {
	return unix.SetsockoptInt(s.fd, level, option, value)
}

// setOptions prepares the socket for binding. Larger buffers, GSO and GRO are best effort, and the rest must succeed.
func (s *socket) setOptions(mark int, shared bool) error {
	sockfd.GrowBuffers(s.fd, socketBuffer)
	gso, _ := udpmsg.EnableOffloads(s.fd)
	s.gso.Store(gso)

	errs := []error{s.setFragmentation(false)}
	if shared {
		errs = append(errs, s.setOption(unix.SOL_SOCKET, unix.SO_REUSEPORT, 1))
	}
	if mark != 0 {
		errs = append(errs, s.setOption(unix.SOL_SOCKET, unix.SO_MARK, mark))
	}

	// PKTINFO reports the local address of each datagram, from which the replies must come. IPV6_V6ONLY leaves IPv4 to
	// the other socket on the port.
	if s.ip6 {
		errs = append(errs, s.setOption(unix.IPPROTO_IPV6, unix.IPV6_V6ONLY, 1))
		errs = append(errs, s.setOption(unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1))
	} else {
		errs = append(errs, s.setOption(unix.IPPROTO_IP, unix.IP_PKTINFO, 1))
	}
	return errors.Join(errs...)
}

// setFragmentation enables or disables fragmentation. Either way the socket ignores the kernel's PMTU cache, by which
// the kernel would reject whole batches. The router measures the path MTU to other hosts itself, but not to WireGuard
// clients.
func (s *socket) setFragmentation(allow bool) error {
	// The flag is set after the option, and cleared before it. Otherwise a concurrent disableFragmentation could clear
	// the flag and leave the option on for good.
	if allow {
		defer s.mayFragment.Store(true)
	} else {
		s.mayFragment.Store(false)
	}

	mode := unix.IP_PMTUDISC_PROBE
	if allow {
		mode = unix.IP_PMTUDISC_OMIT
	}
	if s.ip6 {
		// The IPv6 modes have the same numbers as the IPv4 ones.
		return s.setOption(unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, mode)
	}
	return s.setOption(unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, mode)
}

func (s *socket) localPort() (int, error) {
	a, err := unix.Getsockname(s.fd)
	switch a := a.(type) {
	case *unix.SockaddrInet4:
		return a.Port, err
	case *unix.SockaddrInet6:
		return a.Port, err
	}
	return 0, err
}

// mmsghdr is one message of sendmmsg(2) or recvmmsg(2).
type mmsghdr struct {
	unix.Msghdr
	len uint32
}

// controlSpace is the buffer size for one packet's control messages: IPV6_PKTINFO, which is larger than IP_PKTINFO, and
// UDP_SEGMENT or UDP_GRO.
const controlSpace = 64

// sendOne sends one datagram without batching. If the kernel refuses it, sendOne removes the likely cause and tries
// again: it allows fragmentation, or lets the kernel choose the source address.
func (s *socket) sendOne(b []byte, to *endpoint) error {
	for {
		var control []byte
		if !to.ignoreSource.Load() {
			control = to.sourceControl
		}

		err := s.sendmsg(b, to, control)
		switch {
		case errors.Is(err, unix.EMSGSIZE) && !s.mayFragment.Load():
			// The packet exceeds the local NIC's MTU, which happens only if the operator has configured that.
			if err := s.setFragmentation(true); err != nil {
				return err
			}
		case err != nil && len(control) > 0 && !errors.Is(err, unix.EMSGSIZE) && !errors.Is(err, unix.EAGAIN):
			// This host may have lost the source address.
			to.ignoreSource.Store(true)
		default:
			return err
		}
	}
}

func (s *socket) sendmsg(b []byte, to *endpoint, control []byte) error {
	iov := unix.Iovec{Base: &b[0]}
	iov.SetLen(len(b))
	var m unix.Msghdr
	m.Name, m.Iov = &to.sockaddr[0], &iov
	m.Namelen = sockaddrSize
	m.SetIovlen(1)
	if len(control) > 0 {
		m.Control = &control[0]
		m.SetControllen(len(control))
	}

	_, _, errno := unix.Syscall(unix.SYS_SENDMSG, uintptr(s.fd), uintptr(unsafe.Pointer(&m)), 0)
	runtime.KeepAlive(to)
	if errno != 0 {
		return errno
	}
	return nil
}
