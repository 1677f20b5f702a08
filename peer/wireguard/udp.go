package wireguard

import (
	"errors"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/ipv6"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"

	"weft/internal/sockfd"
	"weft/peer/internal/udpmsg"
)

const (
	// socketBuffer is the requested send and receive buffer size. wireguard-go processes packets in bursts.
	socketBuffer = 7 << 20
)

// controlSpace is the buffer size for one packet's control messages: IPV6_PKTINFO, which is larger than IP_PKTINFO, and
// UDP_SEGMENT or UDP_GRO.
var controlSpace = unix.CmsgSpace(unix.SizeofInet6Pktinfo) + unix.CmsgSpace(4)

// messageBatch holds the messages that one system call sends or receives.
type messageBatch [conn.IdealBatchSize]ipv6.Message

func newMessageBatch() any {
	ms := new(messageBatch)
	for i := range ms {
		ms[i].OOB = make([]byte, controlSpace)
	}
	return ms
}

// udpSocket sends and receives batches: many messages per system call (sendmmsg, recvmmsg), and many packets per
// message (GSO, GRO).
type udpSocket struct {
	*net.UDPConn
	ip6         bool
	batchConn   *ipv6.PacketConn // also used for IPv4, since ReadBatch and WriteBatch work with either family
	gso         atomic.Bool      // the kernel supports UDP GSO
	gro         bool             // the kernel supports UDP GRO
	mayFragment atomic.Bool      // fragmentation is enabled
	inMessages  *messageBatch    // for receiveBatch
	outPool     sync.Pool        // of *messageBatch, for sendBatch
}

// openUDP opens a socket; network is udp4 or udp6, and port 0 leaves the choice to the kernel.
func openUDP(network string, port uint16) (*udpSocket, uint16, error) {
	udp, err := net.ListenUDP(network, &net.UDPAddr{Port: int(port)})
	if err != nil {
		return nil, port, err
	}

	s := &udpSocket{
		UDPConn:    udp,
		ip6:        network == "udp6",
		batchConn:  ipv6.NewPacketConn(udp),
		inMessages: newMessageBatch().(*messageBatch),
		outPool:    sync.Pool{New: newMessageBatch},
	}
	if err := s.setOptions(); err != nil {
		return nil, port, errors.Join(err, udp.Close())
	}
	return s, uint16(udp.LocalAddr().(*net.UDPAddr).Port), nil
}

func (s *udpSocket) setOptions() error {
	s.enableBatching()
	if s.ip6 {
		return errors.Join(s.setOption(unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1), s.setFragmentation(false))
	}
	return errors.Join(s.setOption(unix.IPPROTO_IP, unix.IP_PKTINFO, 1), s.setFragmentation(false))
}

// enableBatching enlarges the socket buffers and enables GSO and GRO.
func (s *udpSocket) enableBatching() {
	// This fails only if the socket is closed.
	_ = sockfd.Do(s, func(fd int) error {
		sockfd.GrowBuffers(fd, socketBuffer)
		gso, gro := udpmsg.EnableOffloads(fd)
		s.gso.Store(gso)
		s.gro = gro
		return nil
	})
}

// fragmentTime is how long fragmentation stays enabled after a packet has needed it. Path MTUs cannot be measured
// meanwhile.
const fragmentTime = time.Second

// setFragmentation enables or disables fragmentation. Either way the socket ignores the kernel's PMTU cache, by which
// the kernel would reject whole batches. The router measures the path MTU to other hosts itself, but not to WireGuard
// clients.
func (s *udpSocket) setFragmentation(may bool) error {
	s.mayFragment.Store(may)
	how := unix.IP_PMTUDISC_PROBE
	if may {
		how = unix.IP_PMTUDISC_OMIT
	}
	if s.ip6 {
		// The IPv6 modes have the same numbers as the IPv4 ones.
		return s.setOption(unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, how)
	}
	return s.setOption(unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, how)
}

func (s *udpSocket) setOption(level, option, value int) error {
	return sockfd.Do(s, func(fd int) error { return unix.SetsockoptInt(fd, level, option, value) })
}

// receiveBatch is a conn.ReceiveFunc: it reads datagrams into packets, stores their sizes and senders, and returns
// their number. One goroutine calls it.
func (s *udpSocket) receiveBatch(packets [][]byte, sizes []int, from []conn.Endpoint) (n int, err error) {
	// With GRO, read the coalesced messages into the last buffers, and then split them into one packet per buffer,
	// starting at the first.
	firstInput := 0
	if s.gro {
		firstInput = len(packets) - max(1, len(packets)/udpmsg.MaxSegments)
	}
	in := s.inMessages[:len(packets)-firstInput]
	for i := range in {
		in[i].Buffers, in[i].OOB = packets[firstInput+i:][:1], in[i].OOB[:controlSpace]
	}

	received, err := s.batchConn.ReadBatch(in, 0)
	if err != nil {
		return 0, err
	}

	for i := range in[:received] {
		msg := &in[i]
		to, segmentSize := udpmsg.ParseControl(msg.OOB[:msg.NN])
		localAddr, _ := netip.AddrFromSlice(to)
		// Replies must come from the local address at which the datagram has arrived.
		sender := newEndpoint(unmapped(msg.Addr.(*net.UDPAddr).AddrPort()), localAddr)
		// The bound on n keeps the output from overwriting a message that has not been split yet.
		for rest := msg.Buffers[0][:msg.N]; len(rest) > 0 && n <= firstInput+i; n++ {
			length := len(rest)
			if segmentSize > 0 {
				length = min(length, segmentSize)
			}
			sizes[n], from[n] = copy(packets[n], rest[:length]), sender
			rest = rest[length:]
		}
	}
	return n, nil
}

// sendBatch sends at most conn.IdealBatchSize packets to one endpoint. If one cannot be sent, it still sends the
// others, and returns the last error.
func (s *udpSocket) sendBatch(packets [][]byte, to *udpEndpoint) (lastErr error) {
	pooled := s.outPool.Get().(*messageBatch)
	defer s.outPool.Put(pooled)

	// Build one message for each run of packets that the kernel can segment, or without GSO for each packet.
	out, src, useGSO := pooled[:0], to.SrcIP(), s.gso.Load()
	for rest := packets; len(rest) > 0; {
		count := 1
		if useGSO {
			count = countSegments(rest)
		}

		out = out[:len(out)+1]
		msg := &out[len(out)-1]
		msg.Buffers, msg.OOB, msg.Addr = rest[:count], msg.OOB[:0], to.udpAddr
		if src.IsValid() {
			msg.OOB = udpmsg.AppendSource(msg.OOB, src)
		}
		if count > 1 {
			msg.OOB = udpmsg.AppendSegmentSize(msg.OOB, len(rest[0]))
		}
		rest = rest[count:]
	}

	// WriteBatch stops at the first message that fails. Retry that one separately, and continue with the next.
	for i := 0; i < len(out); {
		n, err := s.batchConn.WriteBatch(out[i:], 0)
		i += max(n, 0)
		if err == nil {
			continue
		}
		if err := s.retrySend(out[i].Buffers, to, src.IsValid(), err); err != nil {
			lastErr = err
		}
		i++
	}

	// The pool must not keep the caller's buffers alive.
	for i := range out {
		out[i].Buffers = nil
	}
	return lastErr
}

// retrySend handles the error with which the kernel has refused one message: it removes the likely cause, and sends the
// message's packets again. fromSrc means that the message has set its source address.
func (s *udpSocket) retrySend(packets [][]byte, to *udpEndpoint, fromSrc bool, err error) error {
	switch {
	case errors.Is(err, net.ErrClosed):
		return err
	case errors.Is(err, unix.EMSGSIZE) && len(packets) == 1:
		// The packet exceeds the local NIC's MTU, which happens only if the operator has configured that. Allow
		// fragmentation for a while, unless it is allowed already.
		if s.mayFragment.Load() {
			return err
		}
		time.AfterFunc(fragmentTime, func() { _ = s.setFragmentation(false) })
		return errors.Join(s.setFragmentation(true), s.sendBatch(packets, to))
	case fromSrc && !errors.Is(err, unix.EMSGSIZE): // this host may have lost the source address
		to.ClearSrc()
		return s.sendBatch(packets, to)
	case len(packets) == 1:
		return err
	case errors.Is(err, unix.EIO): // the NIC lacks checksum offload
		s.gso.Store(false)
		return s.sendBatch(packets, to)
	}

	// The kernel refuses a GSO message whose packets need fragmenting, so try each packet by itself.
	var lastErr error
	for i := range packets {
		if err := s.sendBatch(packets[i:][:1], to); err != nil {
			lastErr = err
		}
	}
	return lastErr
}

// countSegments returns how many leading packets fit into one GSO message. All but the last must have the same size.
func countSegments(packets [][]byte) int {
	total := 0
	for i, p := range packets {
		total += len(p)
		full := i == udpmsg.MaxSegments || total > udpmsg.MaxPayload
		afterShort := i > 0 && len(packets[i-1]) < len(packets[0])
		if full || afterShort || len(p) > len(packets[0]) {
			return max(i, 1)
		}
	}
	return len(packets)
}
