package userspace

import (
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"weft/peer/internal/udpmsg"
)

// When the other messages are sent, one that still has room is held back for more datagrams.
func TestOutboxHoldsTheLastMessage(t *testing.T) {
	t.Parallel()
	const size, count, full = 1400, 50, udpmsg.MaxPayload / 1400
	out := newOutbox()
	to := &endpoint{}
	add := func(i int) {
		out.nextBuffer(size)[0] = byte(i)
		out.commitDatagram(size, to, true)
	}

	for i := range count {
		add(i)
	}
	held := out.takeLastGroup()
	if len(out.groups) != 1 || out.groups[0].count != full || held.count != count-full {
		t.Fatalf("%v are sent, and %v is held, of which one has room for %d", out.groups, held, full)
	}

	out.reset()
	out.restoreGroup(held)
	add(count)
	if len(out.groups) != 1 || out.groups[0].count != count-full+1 {
		t.Fatalf("%v are sent then", out.groups)
	}
	for i := range out.groups[0].count {
		if got := int(out.buf[i*size]); got != full+i {
			t.Errorf("datagram %d is number %d, want %d", i, got, full+i)
		}
	}

	out.reset()
	add(0)
	if only := out.takeLastGroup(); only.count != 0 || len(out.groups) != 1 {
		t.Errorf("the only message is held: nothing would be sent")
	}
}

// A message that is full of small datagrams gains nothing from waiting for more.
func TestOutboxIsCompleteWithAFullMessage(t *testing.T) {
	t.Parallel()
	out := newOutbox()
	to := &endpoint{}
	for i := range udpmsg.MaxSegments {
		if out.lastGroupFull() {
			t.Fatalf("complete with %d datagrams", i)
		}
		out.commitDatagram(96, to, true)
	}
	if !out.lastGroupFull() || len(out.groups) != 1 {
		t.Errorf("not complete with %v", out.groups)
	}
}

// If the kernel refuses a message in the middle of a batch, its datagrams are sent singly, and no other is sent twice.
func TestRefusedMessageIsSentSingly(t *testing.T) {
	t.Parallel()
	receiver, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer receiver.Close()
	sock, err := openSocket(false, 0, 0, false)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(sock.fd)
	// Without checksums, the kernel refuses to segment a message.
	if err := sock.setOption(unix.SOL_SOCKET, unix.SO_NO_CHECK, 1); err != nil {
		t.Fatal(err)
	}

	to := newEndpoint(originOf(receiver.LocalAddr().(*net.UDPAddr).AddrPort()))
	out := newOutbox()
	datagrams := []string{"a", "bb", "cc", "ddd"} // the two of equal size form a group
	for _, d := range datagrams {
		copy(out.nextBuffer(len(d)), d)
		out.commitDatagram(len(d), to, true)
	}
	if err := out.sendOn(sock); err != nil {
		t.Fatal(err)
	}

	_ = receiver.SetReadDeadline(time.Now().Add(time.Minute))
	buf := make([]byte, 16)
	for _, want := range datagrams {
		if n, err := receiver.Read(buf); err != nil || string(buf[:n]) != want {
			t.Fatalf("received %q, %v; want %q", buf[:n], err, want)
		}
	}
}
