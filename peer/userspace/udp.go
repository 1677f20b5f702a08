package userspace

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"runtime"
	"strconv"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"

	"weft/peer/internal/udpmsg"
)

const (
	// socketBuffer is the requested send and receive buffer size.
	socketBuffer = 4 << 20
	udpHeader    = 8

	sockaddrSize = unix.SizeofSockaddrInet6 // also large enough for IPv4
)

// origin is a datagram's source and its local destination address. A NAT or firewall on the path would drop
// replies from another address.
type origin struct {
	sockaddr  [sockaddrSize]byte // sockaddr_in or sockaddr_in6
	localAddr [16]byte           // zero: not known
}

// originOf converts an endpoint into the sockaddr that the system calls take. The local address stays unknown.
func originOf(at netip.AddrPort) (o origin) {
	addr := at.Addr().Unmap()
	// Both kinds of sockaddr begin with the family and the port. The address follows at once for IPv4, and after the
	// flow label for IPv6.
	family, addrAt := uint16(unix.AF_INET), 4
	if addr.Is6() {
		family, addrAt = unix.AF_INET6, 8
	}

	binary.NativeEndian.PutUint16(o.sockaddr[:], family)
	binary.BigEndian.PutUint16(o.sockaddr[2:], at.Port())
	copy(o.sockaddr[addrAt:], addr.AsSlice())

	// The zone is the interface of a link-local address, by name or number. Its index goes into sin6_scope_id.
	if zone := addr.Zone(); zone != "" {
		index, err := strconv.Atoi(zone)
		if iface, lookupErr := net.InterfaceByName(zone); err != nil && lookupErr == nil {
			index = iface.Index
		}
		binary.NativeEndian.PutUint32(o.sockaddr[24:], uint32(index))
	}
	return o
}

func (o *origin) isIPv6() bool { return binary.NativeEndian.Uint16(o.sockaddr[:]) == unix.AF_INET6 }

func (o *origin) addrPort() netip.AddrPort {
	port := binary.BigEndian.Uint16(o.sockaddr[2:])
	if o.isIPv6() {
		a := netip.AddrFrom16([16]byte(o.sockaddr[8:24]))
		if n := int(binary.NativeEndian.Uint32(o.sockaddr[24:])); n != 0 {
			a = a.WithZone(strconv.Itoa(n))
			if i, err := net.InterfaceByIndex(n); err == nil {
				a = a.WithZone(i.Name)
			}
		}
		return netip.AddrPortFrom(a, port)
	}
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte(o.sockaddr[4:8])), port)
}

// endpoint is a peer's address. It is immutable, except for ignoreSource.
type endpoint struct {
	origin
	sourceControl []byte      // PKTINFO control message that sets the source address; nil: the kernel chooses
	ignoreSource  atomic.Bool // a send from that address has failed, or the peer has stopped answering
}

func newEndpoint(o origin) *endpoint {
	e := &endpoint{origin: o}
	if o.localAddr == [16]byte{} {
		return e
	}

	local := netip.AddrFrom16(o.localAddr)
	if !o.isIPv6() {
		local = netip.AddrFrom4([4]byte(o.localAddr[:4]))
	}
	e.sourceControl = udpmsg.AppendSource(nil, local)
	return e
}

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
	for _, option := range [][2]int{{unix.SO_RCVBUFFORCE, unix.SO_RCVBUF}, {unix.SO_SNDBUFFORCE, unix.SO_SNDBUF}} {
		// The FORCE options fail without root.
		if s.setOption(unix.SOL_SOCKET, option[0], socketBuffer) != nil {
			_ = s.setOption(unix.SOL_SOCKET, option[1], socketBuffer)
		}
	}

	// A kernel that can report this option supports GSO.
	_, err := unix.GetsockoptInt(s.fd, unix.IPPROTO_UDP, unix.UDP_SEGMENT)
	s.gso.Store(err == nil)

	_ = s.setOption(unix.IPPROTO_UDP, unix.UDP_GRO, 1)
	if on, err := unix.GetsockoptInt(s.fd, unix.IPPROTO_UDP, unix.UDP_GRO); err != nil || on != 1 {
		// Before Linux 5.12, GRO cannot be queried and is buggy.
		_ = s.setOption(unix.IPPROTO_UDP, unix.UDP_GRO, 0)
	}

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

// setFragmentation enables or disables fragmentation. Either way the socket ignores the kernel's PMTU cache: the router
// measures path MTUs itself, and the kernel would reject whole batches.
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

// gsoGroup is a run of datagrams to one endpoint that form one GSO message. All but the last have the same size.
type gsoGroup struct {
	to           *endpoint
	start, end   int // offsets in outbox.buf
	datagramSize int // of each datagram but the last
	count        int
}

// outbox collects encrypted datagrams in one buffer and sends them with sendmmsg. It is used by a single thread.
type outbox struct {
	buf      []byte
	used     int
	groups   []gsoGroup
	messages [maxGroups]mmsghdr
	vectors  [maxGroups]unix.Iovec
	controls [maxGroups][controlSpace]byte
	groupOf  [maxGroups]int // for each message, the index of its group
}

const (
	maxGroups = 64
	// fullBufferWaitMillis is how long to wait for room in a full send buffer before dropping the batch.
	fullBufferWaitMillis = 100
	// outboxSize exceeds the total size of the segments of a 64 KiB GSO packet.
	outboxSize = 256 << 10
)

func newOutbox() *outbox {
	return &outbox{buf: make([]byte, outboxSize), groups: make([]gsoGroup, 0, maxGroups)}
}

// nextBuffer returns the buffer for the next datagram, or nil if the outbox must be sent first.
func (o *outbox) nextBuffer(size int) []byte {
	if o.used+size > len(o.buf) || len(o.groups) == maxGroups {
		return nil
	}
	return o.buf[o.used : o.used+size : o.used+size]
}

// commitDatagram adds the datagram that was written into the result of nextBuffer. With gso, it extends the last group
// if it can, and otherwise starts one.
func (o *outbox) commitDatagram(size int, to *endpoint, gso bool) {
	offset := o.used
	o.used += size

	if n := len(o.groups); n > 0 && gso {
		last := &o.groups[n-1]
		// Only the last datagram of a GSO message may be shorter, so a short one ends the group.
		allFullSize := last.end-last.start == last.count*last.datagramSize
		hasRoom := last.count < udpmsg.MaxSegments && o.used-last.start <= udpmsg.MaxPayload
		if last.to == to && allFullSize && size <= last.datagramSize && hasRoom {
			last.end, last.count = o.used, last.count+1
			return
		}
	}

	o.groups = append(o.groups, gsoGroup{to, offset, o.used, size, 1})
}

// lastGroupFull reports whether the last message has as many datagrams as it can take.
func (o *outbox) lastGroupFull() bool {
	return len(o.groups) > 0 && o.groups[len(o.groups)-1].count == udpmsg.MaxSegments
}

// sendOn sends the groups whose endpoints have the socket's address family, each as one message. It continues after a
// refused message, and returns the last error.
func (o *outbox) sendOn(sock *socket) (lastErr error) {
	// Build the messages in the outbox's own arrays, so that sending allocates nothing.
	count := 0
	for i := range o.groups {
		grp := &o.groups[i]
		if grp.to.isIPv6() != sock.ip6 {
			continue
		}

		msg := &o.messages[count]
		iov := &o.vectors[count]
		control := o.controls[count][:0]
		*msg = mmsghdr{}
		iov.Base = &o.buf[grp.start]
		iov.SetLen(grp.end - grp.start)
		msg.Name, msg.Namelen, msg.Iov = &grp.to.sockaddr[0], sockaddrSize, iov
		msg.SetIovlen(1)

		// The control messages set the source address, and make the kernel split the group into its datagrams.
		if !grp.to.ignoreSource.Load() {
			control = append(control, grp.to.sourceControl...)
		}
		if grp.count > 1 {
			at := len(control)
			control = control[:at+unix.CmsgSpace(2)]
			h := (*unix.Cmsghdr)(unsafe.Pointer(&control[at]))
			h.Level, h.Type = unix.IPPROTO_UDP, unix.UDP_SEGMENT
			h.SetLen(unix.CmsgLen(2))
			binary.NativeEndian.PutUint16(control[at+unix.CmsgLen(0):], uint16(grp.datagramSize))
		}
		if len(control) > 0 {
			msg.Control = &control[0]
			msg.SetControllen(len(control))
		}

		o.groupOf[count] = i
		count++
	}

	// sendmmsg may send only some of the messages. It returns an error only if the first one fails.
	for sent, waitedForRoom := 0, false; sent < count; {
		n, _, errno := unix.RawSyscall6(unix.SYS_SENDMMSG,
			uintptr(sock.fd), uintptr(unsafe.Pointer(&o.messages[sent])), uintptr(count-sent), 0, 0, 0)
		if errno == 0 {
			sent, waitedForRoom = sent+int(n), false
			continue
		}

		// EAGAIN means that the send buffer is full.
		if errno == unix.EAGAIN {
			// If it is still full after the wait, the rest is dropped, because Close and listen wait for this thread.
			if waitedForRoom {
				return errno
			}
			waitedForRoom = true
			_, _ = unix.Poll([]unix.PollFd{{Fd: int32(sock.fd), Events: unix.POLLOUT}}, fullBufferWaitMillis)
			continue
		}

		// The kernel has refused this message, so send its datagrams separately and continue with the next.
		if err := o.sendSingly(sock, &o.groups[o.groupOf[sent]], errno); err != nil {
			lastErr = err
		}
		sent++
	}
	return lastErr
}

// sendSingly sends the datagrams of a message that the kernel has refused as a whole.
func (o *outbox) sendSingly(sock *socket, g *gsoGroup, refused error) (lastErr error) {
	// EIO means that the NIC lacks checksum offload.
	if errors.Is(refused, unix.EIO) {
		sock.gso.Store(false)
	}
	for at := g.start; at < g.end; at += g.datagramSize {
		if err := sock.sendOne(o.buf[at:min(at+g.datagramSize, g.end)], g.to); err != nil {
			lastErr = err
		}
	}
	return lastErr
}

// takeLastGroup removes and returns the last group, unless it is the only one. restoreGroup puts it back after the
// others were sent, so that it can keep growing: each GSO message has a fixed cost, however few datagrams it has.
func (o *outbox) takeLastGroup() (g gsoGroup) {
	if last := len(o.groups) - 1; last > 0 {
		g, o.groups = o.groups[last], o.groups[:last]
	}
	return g
}

// restoreGroup moves a group's datagrams to the start of the outbox, which must be empty. It ignores the zero group.
func (o *outbox) restoreGroup(g gsoGroup) {
	if g.count > 0 {
		o.used = copy(o.buf, o.buf[g.start:g.end])
		o.groups = append(o.groups, gsoGroup{g.to, 0, o.used, g.datagramSize, g.count})
	}
}

func (o *outbox) reset() { o.used, o.groups = 0, o.groups[:0] }

// inbox receives datagrams. One thread uses it.
type inbox struct {
	messages [inboxSize]mmsghdr
	vectors  [inboxSize]unix.Iovec
	controls [inboxSize][controlSpace]byte
	origins  [inboxSize]origin
	buffers  [inboxSize][]byte
}

// inboxSize is the number of messages per recvmmsg. With GRO, each holds many packets.
const inboxSize = 8

// longQueueBytes is the batch size in bytes from which the queue counts as long. Small packets drain quickly.
const longQueueBytes = 64 << 10

func newInbox() *inbox {
	in := &inbox{}
	for i := range in.buffers {
		in.buffers[i] = make([]byte, 65535)
		in.vectors[i].Base = &in.buffers[i][0]
		in.vectors[i].SetLen(len(in.buffers[i]))
	}
	return in
}

// receiveBatch reads one batch without blocking, and calls handle for each datagram, which is valid until the next
// call. queueIsLong means that the batch was full and had at least longQueueBytes, so more is probably queued.
func (in *inbox) receiveBatch(sock *socket, handle func(b []byte, from *origin)) (queueIsLong bool, err error) {
	// The kernel overwrites the lengths in each header, so all of them are set up again. Origins are compared as a
	// whole, and must not keep bytes of an earlier sender.
	for i := range in.messages {
		m := &in.messages[i]
		*m = mmsghdr{}
		in.origins[i] = origin{}
		m.Name, m.Namelen = &in.origins[i].sockaddr[0], sockaddrSize
		m.Iov, m.Control = &in.vectors[i], &in.controls[i][0]
		m.SetIovlen(1)
		m.SetControllen(controlSpace)
	}

	n, _, errno := unix.RawSyscall6(unix.SYS_RECVMMSG,
		uintptr(sock.fd), uintptr(unsafe.Pointer(&in.messages)), inboxSize, 0, 0, 0)
	if errno != 0 {
		return false, errno
	}

	totalBytes := 0
	for i := range int(n) {
		m, from := &in.messages[i], &in.origins[i]
		segmentSize := parseControl(in.controls[i][:m.Controllen], from)
		totalBytes += int(m.len)

		// With GRO, one message holds several datagrams of segmentSize bytes, of which the last may be shorter.
		for rest := in.buffers[i][:m.len]; len(rest) > 0; {
			length := len(rest)
			if segmentSize > 0 {
				length = min(length, segmentSize)
			}
			handle(rest[:length:length], from)
			rest = rest[length:]
		}
	}
	return n == inboxSize && totalBytes >= longQueueBytes, nil
}

// parseControl stores a message's destination address in to, and returns its GRO segment size, which is 0 for a
// single packet.
func parseControl(control []byte, to *origin) (size int) {
	for len(control) >= unix.SizeofCmsghdr {
		// The headers are read in place, because this runs for every message: see cmsg(3).
		h := (*unix.Cmsghdr)(unsafe.Pointer(&control[0]))
		n := int(h.Len)
		if n < unix.SizeofCmsghdr || n > len(control) {
			break
		}

		data := control[unix.CmsgLen(0):n]
		switch {
		case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_PKTINFO && len(data) >= unix.SizeofInet4Pktinfo:
			copy(to.localAddr[:4], data[4:]) // ipi_spec_dst
		case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_PKTINFO && len(data) >= unix.SizeofInet6Pktinfo:
			copy(to.localAddr[:], data) // ipi6_addr
		case h.Level == unix.IPPROTO_UDP && h.Type == unix.UDP_GRO && len(data) >= 4:
			size = int(binary.NativeEndian.Uint32(data))
		}

		// Each control message is padded, except perhaps the last.
		control = control[min(unix.CmsgSpace(len(data)), len(control)):]
	}
	return size
}
