package wireguard

import (
	"bytes"
	"net"
	"testing"
	"time"
)

// Datagrams of equal size arrive as they were sent, however the kernel coalesces and segments them.
func TestSocketPreservesDatagramBoundaries(t *testing.T) {
	open := func() (*Socket, *net.UDPConn) {
		c, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return NewSocket(c), c
	}
	a, from := open()
	b, to := open()

	for _, segment := range []bool{true, false} {
		a.udp.gso.Store(segment && a.udp.gso.Load())
		for _, size := range []int{1, 60, 1400, 9000} {
			sent := make([]byte, 0, MaxBatch)
			for n := byte(0); len(sent)+size <= cap(sent)-2 && n < 200; n++ {
				sent = append(sent, bytes.Repeat([]byte{n}, size)...)
			}
			if size > 1 {
				// The last datagram is shorter.
				sent = append(sent, "x"...)
			}

			if err := a.Write(sent, size, to.LocalAddr().(*net.UDPAddr).AddrPort()); err != nil {
				t.Fatal(err)
			}
			buf := make([]byte, MaxBatch)
			reads := 0
			for rest := sent; len(rest) > 0; reads++ {
				_ = to.SetReadDeadline(time.Now().Add(time.Minute))
				got, n, by, err := b.Read(buf)
				if err != nil {
					t.Fatalf("datagrams of %d bytes, %d bytes left: %v", size, len(rest), err)
				}
				if n != min(size, len(rest)) || by != from.LocalAddr().(*net.UDPAddr).AddrPort() || !bytes.HasPrefix(rest, got) {
					t.Fatalf("datagrams of %d bytes: got %d of %d bytes from %v, want the next datagram from the sender",
						size, len(got), n, by)
				}
				rest = rest[len(got):]
			}
			t.Logf("%d bytes in datagrams of %d: read %d times", len(sent), size, reads)
		}
	}
}
