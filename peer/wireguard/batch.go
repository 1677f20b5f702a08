package wireguard

import (
	"errors"
	"net"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"weft/peer/internal/udpmsg"
)

// Socket is a UDP socket that sends and receives batches in one system call (GSO and GRO) if the kernel supports
// it. A batch is a sequence of equally sized datagrams, of which the last may be shorter.
type Socket struct{ udp *udpSocket }

// MaxBatch is the size of the largest batch, in bytes.
const MaxBatch = 1 << 16

// NewSocket takes ownership of c.
func NewSocket(c *net.UDPConn) *Socket {
	s := &udpSocket{UDPConn: c}
	s.enableBatching()
	return &Socket{s}
}

// Read reads a batch into b, and returns it with the size of its datagrams. A single datagram is a batch too.
func (s *Socket) Read(b []byte) (batch []byte, size int, from netip.AddrPort, err error) {
	control := make([]byte, unix.CmsgSpace(4))
	n, m, _, from, err := s.udp.ReadMsgUDPAddrPort(b, control)
	if err != nil {
		return nil, 0, from, err
	}

	_, size = udpmsg.ParseControl(control[:m])
	if size == 0 {
		size = n
	}
	return b[:n], size, from, nil
}

// Write sends a batch whose datagrams have size bytes each, except that the last may be shorter.
func (s *Socket) Write(batch []byte, size int, to netip.AddrPort) error {
	if len(batch) <= size {
		_, err := s.udp.WriteToUDPAddrPort(batch, to)
		return err
	}
	if !s.udp.gso.Load() {
		return s.writeEach(batch, size, to)
	}

	control := udpmsg.AppendSegmentSize(nil, size)
	// The kernel limits both the number of datagrams and the bytes in one GSO message.
	for part := range slices.Chunk(batch, size*max(1, min(udpmsg.MaxSegments, udpmsg.MaxPayload/size))) {
		if _, _, err := s.udp.WriteMsgUDPAddrPort(part, control, to); err != nil {
			// Datagrams of this size need fragmentation, or the NIC lacks checksum offload.
			if err := s.writeEach(part, size, to); err != nil {
				return err
			}
		}
	}
	return nil
}

// writeEach sends the datagrams of a batch one by one, and continues after errors.
func (s *Socket) writeEach(batch []byte, size int, to netip.AddrPort) error {
	var errs []error
	for datagram := range slices.Chunk(batch, size) {
		_, err := s.udp.WriteToUDPAddrPort(datagram, to)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// Port returns the local port.
func (s *Socket) Port() uint16 { return s.udp.LocalAddr().(*net.UDPAddr).AddrPort().Port() }

// Close closes the socket and unblocks Read.
func (s *Socket) Close() error { return s.udp.Close() }
