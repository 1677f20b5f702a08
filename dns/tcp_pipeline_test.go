package dns

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	miekg "github.com/miekg/dns"
)

// dialFrom opens a connection from the given client address.
func dialFrom(t *testing.T, from netip.Addr, network, addr string) *miekg.Conn {
	t.Helper()
	d := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(from, 0))}
	if network == "udp" {
		d.LocalAddr = net.UDPAddrFromAddrPort(netip.AddrPortFrom(from, 0))
	}
	c, err := d.Dial(network, addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(20 * time.Second))
	return &miekg.Conn{Conn: c}
}

// The connections of one client take turns, and other clients do not wait for them. However many connections a client
// has, it keeps at most one core busy.
func TestConnectionsOfOneClientAreSerialized(t *testing.T) {
	s, addr := start(t, Options{})
	one, other := netip.MustParseAddr("127.0.0.1"), netip.MustParseAddr("127.0.0.2")

	client := s.clients.addConn(one, s.limits)
	client.turn.Lock()
	var waiting []*miekg.Conn
	for range 3 {
		c := dialFrom(t, one, "tcp", addr)
		waiting = append(waiting, c)
		if err := c.WriteMsg(question("db.weft.local.", miekg.TypeA)); err != nil {
			t.Fatal(err)
		}
	}

	for _, c := range []*miekg.Conn{dialFrom(t, other, "tcp", addr), dialFrom(t, other, "udp", addr), dialFrom(t, one, "udp", addr)} {
		if err := c.WriteMsg(question("db.weft.local.", miekg.TypeA)); err != nil {
			t.Fatal(err)
		}
		if m, err := c.ReadMsg(); err != nil || len(m.Answer) != 1 {
			t.Errorf("a query that need not wait for its turn got %v, %v; want one answer", m, err)
		}
	}
	for i, c := range waiting {
		c.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
		if n, err := c.Conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("connection %d was answered out of turn: %d bytes, %v", i, n, err)
		}
		c.SetReadDeadline(time.Now().Add(20 * time.Second))
	}

	client.turn.Unlock()
	s.clients.removeConn(one)
	for i, c := range waiting {
		if m, err := c.ReadMsg(); err != nil || len(m.Answer) != 1 {
			t.Errorf("waiting connection %d got %v, %v; want one answer", i, m, err)
		}
		c.Close()
	}
	await(t, "all turns are given up", func() bool {
		s.clients.mu.Lock()
		defer s.clients.mu.Unlock()
		return s.clients.byAddr[one] == nil
	})
}

// A connection that is not read delays the client's other connections only briefly. When it is read
// later, no reply is missing.
func TestUnreadConnectionDoesNotBlockOthers(t *testing.T) {
	s := newServer(t, Options{})
	s.limits.writeTimeout = time.Minute
	addr := listen(t, s)
	run(t, s)
	one := netip.MustParseAddr("127.0.0.1")
	unread := dialFrom(t, one, "tcp", addr)

	asked := framed(t, "many.weft.local.")
	sent := 0
	out := bytes.Repeat(asked, 100)
	for {
		unread.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
		n, err := unread.Conn.Write(out)
		sent += n
		if errors.Is(err, os.ErrDeadlineExceeded) {
			// The server has stopped reading, because it cannot write.
			break
		} else if err != nil {
			t.Fatal(err)
		}
	}

	c := dialFrom(t, one, "tcp", addr)
	if err := c.WriteMsg(question("db.weft.local.", miekg.TypeA)); err != nil {
		t.Fatal(err)
	}
	if m, err := c.ReadMsg(); err != nil || len(m.Answer) != 1 {
		t.Errorf("another connection of the client got %v, %v; want one answer", m, err)
	}

	// Read up to and beyond the reply that did not fit. All replies have the same length, and
	// start with the query's ID.
	unread.SetReadDeadline(time.Now().Add(time.Minute))
	r := bufio.NewReader(unread.Conn)
	length := 0
	var packet []byte
	for i := range min(sent/len(asked), 10000) {
		var err error
		if packet, err = readMessage(r, packet); err != nil {
			t.Fatalf("read of the queued answer %d failed: %v", i, err)
		}
		length = cmp.Or(length, len(packet))
		if len(packet) != length || !bytes.Equal(packet[:2], asked[2:4]) {
			t.Fatalf("answer %d has %d bytes and the ID %x, want %d and %x",
				i, len(packet), packet[:2], length, asked[2:4])
		}
	}
}

// BenchmarkStream measures queries that one client pipelines, on one connection or on several concurrently.
func BenchmarkStream(b *testing.B) {
	for _, c := range []struct {
		name  string
		conns int
	}{{"one", 1}, {"eight", 8}} {
		b.Run(c.name, func(b *testing.B) {
			_, addr := start(b, Options{})
			const each = 500
			out := bytes.Repeat(framed(b, "db.weft.local."), each)
			var conns []net.Conn
			size := 0
			for range c.conns {
				conn, err := net.Dial("tcp", addr)
				if err != nil {
					b.Fatal(err)
				}
				defer conn.Close()
				conns = append(conns, conn)
				if size == 0 {
					conn.Write(out[:len(out)/each])
					buf := make([]byte, 512)
					if _, err := io.ReadFull(conn, buf[:2]); err != nil {
						b.Fatal(err)
					}
					size = 2 + int(buf[0])<<8 + int(buf[1])
					io.ReadFull(conn, buf[:size-2])
				}
			}

			done := make(chan error)
			left := (b.N + each*c.conns - 1) / (each * c.conns)
			b.ResetTimer()
			for _, conn := range conns {
				go func() {
					for range left {
						conn.Write(out)
					}
				}()
				go func() {
					_, err := io.CopyN(io.Discard, conn, int64(left)*each*int64(size))
					done <- err
				}()
			}
			for range conns {
				if err := <-done; err != nil {
					b.Error(err)
				}
			}
		})
	}
}
