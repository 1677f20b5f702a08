package dns

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"unsafe"

	miekg "github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

const (
	// batch is how many packets one system call reads or writes at most.
	batch = 32
	// maxUDPQuery is the size limit of a UDP query in bytes; a longer one is truncated, and so malformed.
	maxUDPQuery = 4096
	// socketBuffer is the requested size of each socket buffer, in bytes. It absorbs bursts, queries during a
	// router restart, and replies that wait seconds for ARP.
	socketBuffer = 4 << 20
	// maxFailures is how many consecutive errors are tolerated before a socket counts as failed.
	maxFailures = 100
)

// mmsghdr is struct mmsghdr of recvmmsg(2).
type mmsghdr struct {
	hdr unix.Msghdr
	n   uint32
}

// batched is the UDP fast path for one socket. It reads packets in batches, answers from the table inline
// with preallocated buffers, and dispatches the rest to goroutines. The socket is bound to a single address,
// which is therefore the source of its replies.
type batched struct {
	*packets
	raw syscall.RawConn

	in, out       [batch]mmsghdr
	inVec, outVec [batch]unix.Iovec
	names         [batch]unix.RawSockaddrInet6 // large enough for both families
	buf           [batch][]byte
	reply         [batch][]byte
	// The batch's queries for the table, the indexes of their packets, and their lookups.
	q        [batch]query
	from     [batch]int
	searches [batch]search

	read, wrote int // of the last call
	errno       syscall.Errno
	receive     func(fd uintptr) bool
	send        func(fd uintptr) bool
	sending     []mmsghdr

	quota int // packets answered per source and batch; see fairness
}

func newBatched(s *Server, conn *net.UDPConn) (*batched, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}

	b := &batched{packets: newPackets(s, conn), raw: raw, quota: batch}
	for i := range batch {
		b.buf[i] = make([]byte, maxUDPQuery)
		b.reply[i] = make([]byte, 0, maxUDP)
		b.inVec[i].Base = &b.buf[i][0]
		b.inVec[i].SetLen(len(b.buf[i]))
		b.in[i].hdr.Name = (*byte)(unsafe.Pointer(&b.names[i]))
		b.in[i].hdr.Iov = &b.inVec[i]
		b.in[i].hdr.SetIovlen(1)
	}

	b.receive = func(fd uintptr) bool {
		for i := range batch {
			b.in[i].hdr.Namelen = unix.SizeofSockaddrInet6
		}
		n, _, errno := syscall.Syscall6(unix.SYS_RECVMMSG, fd,
			uintptr(unsafe.Pointer(&b.in)), batch, unix.MSG_DONTWAIT, 0, 0)
		b.read, b.errno = int(n), errno
		return errno != unix.EAGAIN
	}

	b.send = func(fd uintptr) bool {
		n, _, errno := syscall.Syscall6(unix.SYS_SENDMMSG, fd,
			uintptr(unsafe.Pointer(&b.sending[0])), uintptr(len(b.sending)), unix.MSG_DONTWAIT, 0, 0)
		b.wrote, b.errno = int(n), errno
		// Never block: replies to a spoofed, unreachable address could stall the socket.
		return true
	}
	return b, nil
}

// run answers until the socket is closed.
func (b *batched) run(ctx context.Context) error {
	defer b.workers.Wait()

	for failures := 0; ; {
		if err := b.raw.Read(b.receive); err != nil {
			return err
		}
		switch {
		case b.errno == unix.EINTR:
			continue
		case b.errno != 0:
			// ICMP errors for earlier replies are reported here too.
			failures++
			if failures > maxFailures {
				return fmt.Errorf("receive: %w", b.errno)
			}
			continue
		}

		failures = 0
		b.fairness()
		b.flush(b.answer(ctx))
	}
}

// answer fills b.out with replies and returns their number.
func (b *batched) answer(ctx context.Context) (n int) {
	s := b.s
	refused, asked := 0, 0
	for i := range b.read {
		packet := b.packet(i)
		q := &b.q[asked]
		switch {
		case b.quota < batch && b.over(i):
			s.shed.Add(1)
		case !q.parse(packet):
			b.dispatch(ctx, packet, b.source(i))
		case s.allow != nil && !s.allow(b.source(i).Addr()):
			refused++
			b.put(n, i, refusal(b.reply[n][:0], q))
			n++
		default:
			b.from[asked], b.searches[asked].name = i, q.lower
			asked++
		}
	}

	table := s.table.Load()
	table.names.getAll(b.searches[:asked])
	for j := range asked {
		i := b.from[j]
		b.q[j].subnets = nil
		b.q[j].confined = s.confined(b.source(i).Addr())
		// Look up the client's subnets only if they can affect the answer.
		mayNeedIPv6 := table.ipv6 != nil && b.q[j].qtype != miekg.TypeA
		if table.subnetted > 0 || table.virtual.of != nil || oneLabel(b.q[j].lower) ||
			mayNeedIPv6 || b.q[j].confined {
			b.q[j].subnets = s.subnets(b.source(i).Addr())
		}

		reply, _, ok := table.answerAt(b.reply[n][:0], &b.q[j], b.searches[j].node, s.ttl)
		if !ok {
			b.dispatch(ctx, b.packet(i), b.source(i))
			continue
		}
		s.countFailure(reply)
		b.put(n, i, reply)
		n++
	}

	if n > 0 {
		s.queries.Add(uint64(n))
	}
	if refused > 0 {
		s.refused.Add(uint64(refused))
	}
	return n
}

// packet returns the i-th packet of the batch.
func (b *batched) packet(i int) []byte { return b.buf[i][:b.in[i].n] }

// put queues the reply to packet i at position n.
func (b *batched) put(n, i int, reply []byte) {
	b.reply[n] = reply
	b.outVec[n].Base = &reply[0]
	b.outVec[n].SetLen(len(reply))

	h := &b.out[n].hdr
	h.Name, h.Namelen = b.in[i].hdr.Name, b.in[i].hdr.Namelen
	h.Iov = &b.outVec[n]
	h.SetIovlen(1)
}

// flush sends the first n of b.out. An error for one client does not stop the others.
func (b *batched) flush(n int) {
	for from := 0; from < n; {
		b.sending = b.out[from:n]
		if b.raw.Write(b.send) != nil {
			return
		}

		if b.errno == unix.EAGAIN {
			b.s.shed.Add(uint64(n - from))
			return
		}
		// The first reply could not be sent. Skip it, unless the call was only interrupted.
		if b.errno != 0 {
			b.wrote = 1
			if b.errno == unix.EINTR {
				b.wrote = 0
			}
		}
		from += b.wrote
	}
}

func (b *batched) source(i int) netip.AddrPort {
	n := &b.names[i]
	if n.Family == unix.AF_INET {
		return netip.AddrPortFrom(netip.AddrFrom4((*unix.RawSockaddrInet4)(unsafe.Pointer(n)).Addr), ntohs(n.Port))
	}

	addr := netip.AddrFrom16(n.Addr)
	if addr.IsLinkLocalUnicast() {
		if ifi, err := net.InterfaceByIndex(int(n.Scope_id)); err == nil {
			addr = addr.WithZone(ifi.Name)
		}
	}
	return netip.AddrPortFrom(addr, ntohs(n.Port))
}

// ntohs converts a port between network and host byte order.
func ntohs(port uint16) uint16 {
	b := (*[2]byte)(unsafe.Pointer(&port))
	return uint16(b[0])<<8 | uint16(b[1])
}

// fairness adjusts the quota. Under overload the kernel drops the packets of all clients alike. So while the
// receive queue is more than half full, the quota is halved, which sheds the heaviest senders cheaply and
// lets the others through. At zero, each client gets one answer per batch, and one that sent half the batch
// gets none.
func (b *batched) fairness() {
	if b.read < batch && b.quota == batch {
		return
	}

	var info [unix.SK_MEMINFO_VARS]uint32
	full := false
	_ = b.raw.Control(func(fd uintptr) {
		size := uint32(unsafe.Sizeof(info))
		_, _, errno := syscall.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_MEMINFO,
			uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&size)), 0)
		full = errno == 0 && info[unix.SK_MEMINFO_RMEM_ALLOC] > info[unix.SK_MEMINFO_RCVBUF]/2
	})

	if full {
		b.quota /= 2
	} else {
		b.quota = min(batch, b.quota+1)
	}
}

// over reports whether the source of packet i has used up its quota.
func (b *batched) over(i int) bool {
	if b.quota > 0 {
		return b.before(i, i) >= b.quota
	}
	return b.before(i, i) > 0 || b.before(i, b.read) >= batch/2
}

// before counts the packets from the source of packet i among the first n.
func (b *batched) before(i, n int) (same int) {
	for j := range n {
		if b.names[j].Family == b.names[i].Family && b.sameSource(i, j) {
			same++
		}
	}
	return same
}

func (b *batched) sameSource(i, j int) bool {
	if b.names[i].Family == unix.AF_INET {
		x := (*unix.RawSockaddrInet4)(unsafe.Pointer(&b.names[i]))
		y := (*unix.RawSockaddrInet4)(unsafe.Pointer(&b.names[j]))
		return x.Addr == y.Addr
	}
	return b.names[i].Addr == b.names[j].Addr
}

// refusal writes a REFUSED reply. It is no longer than the query, so it is useless for amplification.
func refusal(b []byte, q *query) []byte {
	w := writer{b: b, rcode: 5, limit: maxUDP}
	w.begin(q)
	w.end(q)
	w.b[2] &^= 0x04 // not authoritative
	w.b[3] &^= 0x80
	return w.b
}

// growBuffers enlarges the socket buffers, beyond the system limit if the process is privileged.
func growBuffers(conn *net.UDPConn) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		for _, o := range [][2]int{{unix.SO_RCVBUFFORCE, unix.SO_RCVBUF}, {unix.SO_SNDBUFFORCE, unix.SO_SNDBUF}} {
			if unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, o[0], socketBuffer) != nil {
				_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, o[1], socketBuffer)
			}
		}
	})
}

// steer makes the kernel choose among the sockets of an address by the packet's source address alone: its
// last 32 bits modulo perAddress. See SO_ATTACH_REUSEPORT_CBPF in socket(7).
func steer(c syscall.RawConn, ipv6 bool) {
	const networkHeader = 1<<32 - 0x100000 // SKF_NET_OFF of linux/filter.h
	source := uint32(networkHeader + 12)
	if ipv6 {
		source = networkHeader + 8 + 12
	}

	program := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: source},
		{Code: unix.BPF_ALU | unix.BPF_MOD | unix.BPF_K, K: perAddress},
		{Code: unix.BPF_RET | unix.BPF_A},
	}

	_ = c.Control(func(fd uintptr) {
		prog := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
		_ = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_REUSEPORT_CBPF, &prog)
	})
}

// reusePort sets SO_REUSEPORT.
func reusePort(c syscall.RawConn) (err error) {
	ctl := c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) })
	if ctl != nil {
		return ctl
	}
	return err
}
