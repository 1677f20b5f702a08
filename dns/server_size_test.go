package dns

import (
	"fmt"
	"net"
	"testing"
	"time"

	miekg "github.com/miekg/dns"
)

func TestEDNS(t *testing.T) {
	_, addr := start(t, Options{})

	t.Run("no EDNS", func(t *testing.T) {
		if m := ask(t, "udp", addr, question("db.weft.local.", miekg.TypeA)); m.IsEdns0() != nil {
			t.Errorf("the reply to a query without EDNS has EDNS: %v", m)
		}
	})

	t.Run("unknown options", func(t *testing.T) {
		q := question("db.weft.local.", miekg.TypeA).SetEdns0(4096, true)
		q.IsEdns0().Option = []miekg.EDNS0{
			&miekg.EDNS0_COOKIE{Code: miekg.EDNS0COOKIE, Cookie: "0123456789abcdef"},
			&miekg.EDNS0_LOCAL{Code: 65001, Data: []byte("unknown")},
		}
		reply := ask(t, "udp", addr, q)
		if len(reply.Answer) != 1 {
			t.Errorf("answers = %+v, want one", reply.Answer)
		}

		opt := reply.IsEdns0()
		if opt == nil {
			t.Fatalf("the reply has no EDNS: %v", reply)
		}
		if got := opt.UDPSize(); got != maxUDP {
			t.Errorf("UDP size = %v, want %v", got, maxUDP)
		}
		if !opt.Do() {
			t.Error("the reply has DO clear")
		}
		if got := opt.Version(); got != 0 {
			t.Errorf("EDNS version = %v, want 0", got)
		}
		if len(opt.Option) != 0 {
			t.Errorf("options = %+v, want none", opt.Option)
		}
	})

	t.Run("unknown version", func(t *testing.T) {
		q := question("db.weft.local.", miekg.TypeA).SetEdns0(4096, false)
		q.IsEdns0().SetVersion(3)
		reply := ask(t, "udp", addr, q)
		if reply.Rcode != miekg.RcodeBadVers {
			t.Errorf("Rcode = %v, want %v", reply.Rcode, miekg.RcodeBadVers)
		}
		if len(reply.Answer) != 0 {
			t.Errorf("answers = %+v, want none", reply.Answer)
		}

		opt := reply.IsEdns0()
		if opt == nil {
			t.Fatalf("the reply has no EDNS: %v", reply)
		}
		if got := opt.Version(); got != 0 {
			t.Errorf("EDNS version = %v, want 0", got)
		}
	})

	t.Run("two OPT records", func(t *testing.T) {
		q := question("db.weft.local.", miekg.TypeA).SetEdns0(4096, false)
		q.SetEdns0(512, false)
		if m := ask(t, "udp", addr, q); m.Rcode != miekg.RcodeFormatError {
			t.Errorf("reply to a query with two OPT records = %v, want FORMERR", m)
		}
	})
}

func TestTruncation(t *testing.T) {
	_, addr := start(t, Options{})
	for _, c := range []struct {
		size uint16 // 0: no EDNS
		max  int
	}{{0, 512}, {100, 512}, {900, 900}, {4096, maxUDP}} {
		t.Run(fmt.Sprintf("UDP size %d", c.size), func(t *testing.T) {
			q := question("many.weft.local.", miekg.TypeA)
			if c.size != 0 {
				q.SetEdns0(c.size, false)
			}
			m := ask(t, "udp", addr, q)
			packed, err := m.Pack()
			if err != nil {
				t.Fatal(err)
			}
			if !m.Truncated {
				t.Error("the reply is not truncated")
			}

			m.Compress = true
			if n := m.Len(); n > c.max || n < c.max-16 {
				t.Errorf("%d bytes (%d uncompressed), want %d to %d", n, len(packed), c.max-16, c.max)
			}
		})
	}

	t.Run("SRV with additional records", func(t *testing.T) {
		srv := ask(t, "udp", addr, question("_http._tcp.web.weft.local.", miekg.TypeSRV))
		if len(srv.Answer) != 1 {
			t.Fatalf("answers = %+v, want one", srv.Answer)
		}
		if got := srv.Answer[0].(*miekg.SRV).Port; got != 8080 {
			t.Errorf("port = %v, want 8080", got)
		}
		if len(srv.Extra) != 2 {
			t.Fatalf("additional records = %+v, want 2", srv.Extra)
		}
		if got := srv.Extra[0].Header().Name; got != "web.weft.local." {
			t.Errorf("the additional record's name = %q, want \"web.weft.local.\"", got)
		}
	})

	t.Run("TCP", func(t *testing.T) {
		m := ask(t, "tcp", addr, question("many.weft.local.", miekg.TypeA))
		if m.Truncated {
			t.Error("the reply is truncated")
		}
		if len(m.Answer) != 200 {
			t.Errorf("len(m.Answer) = %v, want 200", len(m.Answer))
		}
	})
}

func TestLargeAndShortPackets(t *testing.T) {
	_, addr := start(t, Options{})
	conn, err := net.Dial("udp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(30 * time.Second))

	for size, rcode := range map[int]int{maxUDPQuery: miekg.RcodeSuccess, 60000: miekg.RcodeFormatError} {
		// A valid query of that size, padded with an EDNS option.
		q := question("db.weft.local.", miekg.TypeA).SetEdns0(1232, false)
		q.IsEdns0().Option = []miekg.EDNS0{&miekg.EDNS0_PADDING{Padding: make([]byte, size-q.Len()-4)}}
		large, err := q.Pack()
		if err != nil || len(large) != size {
			t.Fatalf("packed %d bytes, want %d: %v", len(large), size, err)
		}

		// The first three packets get no reply.
		for _, p := range [][]byte{nil, {1}, large[:11], large} {
			if _, err := conn.Write(p); err != nil {
				t.Fatal(err)
			}
		}
		m, err := (&miekg.Conn{Conn: conn, UDPSize: 65535}).ReadMsg()
		if err != nil {
			t.Fatalf("a query of %d bytes: ReadMsg: %v", size, err)
		}
		if m.Id != q.Id {
			t.Errorf("a query of %d bytes: ID = %v, want %v", size, m.Id, q.Id)
		}
		if m.Rcode != rcode {
			t.Errorf("a query of %d bytes: Rcode = %v, want %v", size, m.Rcode, rcode)
		}
		if (len(m.Answer) == 1) != (rcode == miekg.RcodeSuccess) {
			t.Errorf("a query of %d bytes: answers = %v, want one if and only if it succeeds", size, m.Answer)
		}
	}
}
