package userspace

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// site is a complete device whose link is a socket pair. This end stands in for the kernel.
type site struct {
	t       *testing.T
	d       *Device
	control net.Conn
	link    int
}

func newSite(t *testing.T, queues int) *site {
	t.Helper()
	dev, err := newDevice(Options{MTU: 1420, Queues: queues, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}

	s := &site{t: t, d: dev}
	for range queues {
		fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		dev.tunQueues = append(dev.tunQueues, &tunQueue{fd: fds[1], udpOffload: true})
		t.Cleanup(func() { unix.Close(fds[0]) })
		// The test uses the last queue.
		s.link = fds[0]
	}
	if err := dev.startThreads(); err != nil {
		t.Fatal(err)
	}

	here, there := net.Pipe()
	served := make(chan struct{})
	go func() { defer close(served); dev.Handle(there) }()
	t.Cleanup(func() {
		here.Close()
		<-served
		if err := dev.Close(); err != nil {
			t.Error(err)
		}
	})
	s.control = here
	return s
}

func (s *site) set(lines string) {
	s.t.Helper()
	if got := ask(s.t, s.control, "set=1\n"+lines); got != "errno=0\n" {
		s.t.Fatalf("set %s returned %s, want errno=0", lines, got)
	}
}

// send gives the device a packet, as the kernel does.
func (s *site) send(v virtioHeader, packet []byte) {
	s.t.Helper()
	b := make([]byte, virtioSize, virtioSize+len(packet))
	v.encodeTo(b)
	if _, err := unix.Write(s.link, append(b, packet...)); err != nil {
		s.t.Fatal(err)
	}
}

// receive returns the next packet that the device gives to the kernel.
func (s *site) receive() (virtioHeader, []byte) {
	s.t.Helper()
	buf := make([]byte, virtioSize+65535)
	for {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(s.link), Events: unix.POLLIN}}, 20000)
		if n == 1 {
			break
		}
		// Go's scheduler preempts by signal, which interrupts the poll.
		if !errors.Is(err, unix.EINTR) {
			s.t.Fatalf("the device delivered no packet: %v", err)
		}
	}

	n, err := unix.Read(s.link, buf)
	if err != nil {
		s.t.Fatal(err)
	}
	return parseVirtio(buf), buf[virtioSize:n]
}

// A packet that exceeds the NIC's MTU enables fragmentation, which applies to all packets for a short time.
func TestFragmentationIsTemporary(t *testing.T) {
	s := newSite(t, 1)
	socket := s.d.sockets.pairs[0][0]
	if err := socket.setFragmentation(true); err != nil {
		t.Fatal(err)
	}

	for deadline := time.Now().Add(time.Minute); socket.mayFragment.Load(); time.Sleep(timerInterval / 10) {
		if time.Now().After(deadline) {
			t.Fatal("fragmentation was never turned off")
		}
	}
	if how, err := unix.GetsockoptInt(socket.fd, unix.IPPROTO_IP, unix.IP_MTU_DISCOVER); err != nil || how != unix.IP_PMTUDISC_PROBE {
		t.Errorf("IP_MTU_DISCOVER is %d: %v", how, err)
	}
}

// Packets pass through two devices with IPv4 and IPv6 sockets, both singly and as one large packet. This exercises the
// layout of the kernel's structures.
func TestDevices(t *testing.T) {
	for _, host := range []string{"127.0.0.1", "::1"} {
		t.Run(host, func(t *testing.T) {
			a, b := newSite(t, 1), newSite(t, 1)
			one, _ := publicKey(Key{1: 1})
			two, _ := publicKey(Key{1: 2})
			at := func(s *site) netip.AddrPort {
				port, _ := s.d.portAndMark()
				return netip.AddrPortFrom(netip.MustParseAddr(host), uint16(port))
			}
			a.set(fmt.Sprintf("private_key=%x\npublic_key=%x\nendpoint=%v\nallowed_ip=10.0.0.2/32", Key{1: 1}, two, at(b)))
			b.set(fmt.Sprintf("private_key=%x\npublic_key=%x\nallowed_ip=10.0.0.1/32", Key{1: 2}, one))

			first := udpPacket(false, 1, []byte("hello"))
			a.send(virtioHeader{}, first)
			if _, got := b.receive(); !bytes.Equal(got, first) {
				t.Fatalf("received %x, want %x", got, first)
			}

			large := tcpPacket(false, 1, 1, tcpACK, bytes.Repeat([]byte("0123456789"), 3000))
			a.send(virtioHeader{flags: needsChecksum, gsoType: gsoTCP4, segmentSize: 1368, checksumStart: ipv4Header, checksumOffset: tcpChecksumAt}, large)
			var text []byte
			for len(text) < 30000 {
				v, got := b.receive()
				if len(got) > 1420 && v.gsoType != gsoTCP4 {
					t.Fatalf("received %d bytes with the header %+v, want TCP segmentation offload above the MTU",
						len(got), v)
				}
				text = append(text, got[ipv4Header+32:]...)
			}
			if !bytes.Equal(text, large[ipv4Header+32:]) {
				t.Error("the received data differs from what was sent")
			}

			if state := ask(t, b.control, "get=1"); !strings.Contains(state, fmt.Sprintf("endpoint=%v\n", at(a))) {
				t.Errorf("the peer is at %v, not as in\n%s", at(a), state)
			}
		})
	}
}

// No packet is lost when sessions are replaced under load, with the same threads and sockets as in production.
func TestRekeyUnderLoad(t *testing.T) {
	a, b := newSite(t, 1), newSite(t, 1)
	one, _ := publicKey(Key{1: 1})
	two, _ := publicKey(Key{1: 2})
	port, _ := b.d.portAndMark()
	a.set(fmt.Sprintf("private_key=%x\npublic_key=%x\nendpoint=127.0.0.1:%d\nallowed_ip=10.0.0.2/32", Key{1: 1}, two, port))
	b.set(fmt.Sprintf("private_key=%x\npublic_key=%x\nallowed_ip=10.0.0.1/32", Key{1: 2}, one))
	p := a.d.protocol.routes.Load().findPeer(numberOf(netip.MustParseAddr("10.0.0.2")))

	seen := map[*session]bool{}
	for n := uint64(0); len(seen) < 5; {
		const batch = 16
		missing := map[uint64]bool{}
		for i := range batch {
			n++
			missing[n] = true
			// Each packet is larger than the previous one, so that none are coalesced.
			a.send(virtioHeader{}, udpPacket(false, uint16(n), append(binary.BigEndian.AppendUint64(nil, n), make([]byte, i)...)))
		}

		for len(missing) > 0 {
			_, got := b.receive()
			got = got[ipv4Header+udpHeader:]
			if i := binary.BigEndian.Uint64(got); !missing[i] {
				t.Fatalf("packet %d arrived twice", i)
			} else {
				delete(missing, i)
			}
		}

		if s := p.session.Load(); !seen[s] {
			seen[s] = true
			// Two minutes pass on both devices.
			for _, d := range []*Device{a.d, b.d} {
				d.clock.suspendedNanos.Add(int64(rekeyAfterTime))
			}
		}
	}
}

// A port change that is in progress while the device closes does not open a socket.
func TestListenAfterClose(t *testing.T) {
	var d *Device
	t.Run("device", func(t *testing.T) { d = newSite(t, 1).d })
	if err := d.listen(0, 0); err == nil || d.sockets != nil {
		t.Errorf("listen after Close = %v, want an error and no sockets", err)
	}
}

// A network that accepts nothing causes packet loss, but blocks neither the thread nor callers that wait for it.
func TestFullSocketDoesNotBlock(t *testing.T) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	for err == nil {
		_, err = unix.Write(fds[0], make([]byte, 1000))
	}

	out := newOutbox()
	out.commitDatagram(len(out.nextBuffer(100)), newEndpoint(originOf(netip.MustParseAddrPort("192.0.2.1:9"))), true)
	sent := make(chan error, 1)
	go func() { sent <- out.sendOn(&socket{fd: fds[0]}) }()
	select {
	case err := <-sent:
		if !errors.Is(err, unix.EAGAIN) {
			t.Error(err)
		}
	case <-time.After(time.Minute):
		t.Error("the call never returned")
	}

	unix.Close(fds[0])
	unix.Close(fds[1])
}

// Packets for a peer without a known endpoint are dropped. Each queued packet would trigger futile handshakes, and
// would arrive late if the peer appeared.
func TestPacketsWithoutEndpointAreDropped(t *testing.T) {
	s := newSite(t, 1)
	s.set("private_key=" + hex32(1) + "\npublic_key=" + hex32(9) + "\nallowed_ip=10.0.0.2/32")
	p := s.d.protocol.routes.Load().findPeer(numberOf(netip.MustParseAddr("10.0.0.2")))

	o := newSealer(s.d, 0)
	o.sendPacket(s.d.now(), virtioHeader{}, udpPacket(false, 1, []byte("x")))
	s.d.protocol.mu.Lock()
	defer s.d.protocol.mu.Unlock()
	if len(p.queue.packets) != 0 || p.wantsHandshake.Load() {
		t.Errorf("%d packets wait, asked for: %v", len(p.queue.packets), p.wantsHandshake.Load())
	}
}

// Messages that are not valid handshakes are not queued, because anyone can send them.
func TestInvalidHandshakesAreNotQueued(t *testing.T) {
	d := &Device{handshakeQueue: make(chan handshakeMessage, maxHandshakeQueue)}
	from := originOf(netip.MustParseAddrPort("192.0.2.1:9"))
	for _, c := range []struct{ kind, size, want int }{{typeInitiation, initiationSize, 1}, {typeInitiation, initiationSize - 1, 0}, {typeInitiation, 60000, 0},
		{typeResponse, responseSize, 1}, {typeCookie, cookieSize, 1}, {typeCookie, responseSize, 0}, {9, initiationSize, 0}} {
		b := make([]byte, c.size)
		b[0] = byte(c.kind)
		d.queueHandshake(b, &from)
		if len(d.handshakeQueue) != c.want {
			t.Errorf("%d of type %d with %d bytes wait", len(d.handshakeQueue), c.kind, c.size)
		}
		for len(d.handshakeQueue) > 0 {
			<-d.handshakeQueue
		}
	}
}

// All hosts of a large mesh may initiate at the same moment.
func TestManySimultaneousInitiations(t *testing.T) {
	d := &Device{handshakeQueue: make(chan handshakeMessage, maxHandshakeQueue)}
	from := originOf(netip.MustParseAddrPort("192.0.2.1:9"))
	b := make([]byte, initiationSize)
	b[0] = typeInitiation

	for range 1000 {
		d.queueHandshake(b, &from)
	}
	if len(d.handshakeQueue) != 1000 {
		t.Errorf("%d initiations are queued, want 1000", len(d.handshakeQueue))
	}
}

// A newly started process briefly holds copies of its parent's sockets, so a port that the router found
// free may still be in use.
func TestListenRetriesBusyPort(t *testing.T) {
	s := newSite(t, 1)
	c, err := net.ListenUDP("udp4", nil)
	if err != nil {
		t.Fatal(err)
	}
	time.AfterFunc(50*time.Millisecond, func() { c.Close() })
	port := c.LocalAddr().(*net.UDPAddr).Port

	if err := s.d.listen(port, 0); err != nil {
		t.Error(err)
	}
}

func publicKey(private Key) (Key, error) {
	i, err := newIdentity(private)
	if err != nil {
		return Key{}, err
	}
	return i.publicKey(), nil
}
