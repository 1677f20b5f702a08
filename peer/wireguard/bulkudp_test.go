package wireguard

import (
	"bytes"
	"net"
	"net/netip"
	"testing"
	"time"
)

// Batches of datagrams arrive intact when the device segments them for the kernel and delivers them coalesced.
func TestUDPBatchesArriveIntact(t *testing.T) {
	t.Parallel()
	a, b := newPair(t)
	connect(t, a, b)
	stop := load(t, a, b)
	noLoss(t, stop)

	for name, at := range map[string]func(*testHost) netip.Addr{"IPv4": func(h *testHost) netip.Addr { return h.inner }, "IPv6": (*testHost).inner6} {
		from := NewSocket(a.listen(netip.AddrPortFrom(at(a), 0)))
		conn := b.listen(netip.AddrPortFrom(at(b), 9))
		to := NewSocket(conn)
		const size, count = 1372, 40
		batch := bytes.Repeat([]byte("0123456789abcdef"), size*count/16+1)[:size*count-100]

		for try := range 20 {
			if err := from.Write(batch, size, conn.LocalAddr().(*net.UDPAddr).AddrPort()); err != nil {
				t.Fatal(err)
			}
			got := 0
			buf := make([]byte, MaxBatch)
			_ = conn.SetReadDeadline(time.Now().Add(time.Minute))
			for got < len(batch) {
				part, n, _, err := to.Read(buf)
				if err != nil {
					t.Fatalf("%s, try %d: %d of %d bytes: %v", name, try, got, len(batch), err)
				}
				if (n != size && n != size-100) || !bytes.Equal(part, batch[got:got+len(part)]) {
					t.Fatalf("%s, try %d: received %d bytes of datagrams of %d at offset %d, which differ from what was sent",
						name, try, len(part), n, got)
				}
				got += len(part)
			}
		}
	}
}
