package dns

import (
	"context"
	"net"
	"net/netip"
	"testing"
	"time"
	"unsafe"

	miekg "github.com/miekg/dns"
	"golang.org/x/sys/unix"
)

// While the queue is full, each source gets only its quota of a batch, and a source that sends little loses nothing.
func TestFullQueueIsSharedBetweenSources(t *testing.T) {
	s := newServer(t, Options{})
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IP{127, 0, 0, 1}})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	b, err := newBatchServer(s, conn)
	if err != nil {
		t.Fatal(err)
	}

	packet, _ := question("db.weft.local.", miekg.TypeA).Pack()
	from := func(i int, last byte) {
		*(*unix.RawSockaddrInet4)(unsafe.Pointer(&b.sources[i])) = unix.RawSockaddrInet4{Family: unix.AF_INET, Port: uint16(i), Addr: [4]byte{10, 32, 0, last}}
		b.in[i].n = uint32(copy(b.packetBufs[i], packet))
	}
	for i := range batchSize {
		from(i, 1)
	}
	from(5, 2)
	from(batchSize-1, 3)
	b.received = batchSize

	for _, c := range []struct{ quota, answered int }{{batchSize, batchSize}, {8, 10}, {1, 3}, {0, 2}} {
		b.quota = c.quota
		before := s.shed.Load()
		if n := b.answerBatch(t.Context()); n != c.answered {
			t.Errorf("quota %d: %d answered, want %d", c.quota, n, c.answered)
		}
		if shed := s.shed.Load() - before; shed != uint64(batchSize-c.answered) {
			t.Errorf("quota %d: counted %d queries as shed, want %d", c.quota, shed, batchSize-c.answered)
		}
	}

	// If many sources fill the queue together, each is answered once per batch.
	for i := range batchSize {
		from(i, byte(i%3))
	}
	b.quota = 0
	if n := b.answerBatch(t.Context()); n != 3 {
		t.Errorf("answered %d queries of three sources that each sent a third of a batch, want 3", n)
	}

	// Once the queue has drained, a quota of zero is raised immediately, and an idle socket restores the full quota.
	b.adjustQuota()
	if b.quota != 1 {
		t.Errorf("quota = %d after the queue drained, want 1", b.quota)
	}

	for range batchSize {
		b.adjustQuota()
	}
	if b.quota != batchSize {
		t.Errorf("quota of an idle socket = %d, want %d", b.quota, batchSize)
	}
}

// In a batch with queries of all kinds, each takes its own path, and each reply goes to the client that sent the query.
func TestMixedBatch(t *testing.T) {
	stranger := netip.MustParseAddr("192.0.2.1")
	s := newServer(t, Options{Allow: func(a netip.Addr) bool { return a != stranger }})
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IP{127, 0, 0, 1}})
	if err != nil {
		t.Fatal(err)
	}
	b, err := newBatchServer(s, conn)
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	want := map[uint16]string{}
	for i := range batchSize {
		name, from, says := "db.weft.local.", [4]byte{10, 32, 0, byte(i)}, "NOERROR aa db.weft.local. A 10.32.0.2"
		switch i % 6 {
		case 1: // not a query
			b.in[i].n = uint32(copy(b.packetBufs[i], "nothing"))
			continue
		case 2: // for an upstream server
			name, says = "www.example.com.", ""
		case 3:
			from, says = stranger.As4(), "REFUSED"
		case 4:
			name, says = "nosuch.weft.local.", "NXDOMAIN aa ns weft.local. SOA"
		case 5:
			name, says = "2.0.32.10.in-addr.arpa.", "NOERROR aa 2.0.32.10.in-addr.arpa. PTR db.weft.local."
		}

		q := question(name, miekg.TypeA)
		if i%6 == 5 {
			q.Question[0].Qtype = miekg.TypePTR
		}
		q.Id = uint16(i)
		packet, err := q.Pack()
		if err != nil {
			t.Fatal(err)
		}
		*(*unix.RawSockaddrInet4)(unsafe.Pointer(&b.sources[i])) = unix.RawSockaddrInet4{Family: unix.AF_INET, Addr: from}
		b.in[i].n = uint32(copy(b.packetBufs[i], packet))
		if says != "" {
			want[q.Id] = says
		}
	}

	b.received = batchSize
	n := b.answerBatch(ctx)
	cancel()
	conn.Close()
	b.workers.Wait()
	if n != len(want) {
		t.Errorf("%d replies, want %d", n, len(want))
	}

	for i := range n {
		packet := unsafe.Slice(b.outVec[i].Base, b.outVec[i].Len)
		m := new(miekg.Msg)
		if err := m.Unpack(packet); err != nil {
			t.Fatal(err)
		}
		if got := tell(m); got != want[m.Id] {
			t.Errorf("query %d: got %s, want %s", m.Id, got, want[m.Id])
		}
		if b.out[i].hdr.Name != b.in[m.Id].hdr.Name {
			t.Errorf("the reply to query %d was sent to the wrong client", m.Id)
		}
	}

	counters := s.Counters()
	if counters.Refused != 5 {
		t.Errorf("Refused = %v, want 5", counters.Refused)
	}
	if counters.Malformed != 6 {
		t.Errorf("Malformed = %v, want 6", counters.Malformed)
	}
	if counters.Forwarded != 5 {
		t.Errorf("Forwarded = %v, want 5", counters.Forwarded)
	}
	if total := uint64(len(want)) + counters.Forwarded; counters.Queries != total {
		t.Errorf("Queries = %d, want %d", counters.Queries, total)
	}
}

// The quota is reduced when a socket's queue is more than half full.
func TestQuotaShrinksWhenQueueFills(t *testing.T) {
	s := newServer(t, Options{})
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IP{127, 0, 0, 1}})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetReadBuffer(1) // the least that the kernel allows
	b, err := newBatchServer(s, conn)
	if err != nil {
		t.Fatal(err)
	}

	c, err := net.Dial("udp4", conn.LocalAddr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for range 100 { // more than fit
		c.Write(make([]byte, 100))
	}

	b.received = batchSize
	for quota := batchSize / 2; quota > 0; quota /= 2 {
		b.adjustQuota()
		if b.quota != quota {
			t.Errorf("quota %d with a full queue, want %d", b.quota, quota)
		}
	}

	b.adjustQuota()
	b.adjustQuota()
	if b.quota != 0 {
		t.Errorf("quota = %d with a queue that stays full, want 0", b.quota)
	}
}

// A single fast client is always answered, because it never fills half of the queue.
func TestSingleFastClientIsNotThrottled(t *testing.T) {
	s, addr := start(t, Options{})
	c, err := net.Dial("udp4", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.SetDeadline(time.Now().Add(20 * time.Second)); err != nil {
		t.Fatal(err)
	}

	packet, _ := question("db.weft.local.", miekg.TypeA).Pack()
	buf := make([]byte, 512)
	for round := range 50 {
		for range 2 * batchSize {
			if _, err := c.Write(packet); err != nil {
				t.Fatal(err)
			}
		}
		for i := range 2 * batchSize {
			if _, err := c.Read(buf); err != nil {
				t.Fatalf("round %d: read failed after %d answers: %v; counters %+v", round, i, err, s.Counters())
			}
		}
	}

	if n := s.Counters().Shed; n > 0 {
		t.Errorf("counted %d queries as shed, want 0", n)
	}
}

// Answering from the table does not allocate.
func TestAnswersAllocateNothing(t *testing.T) {
	table := testTable()
	for _, c := range []struct {
		name  string
		qtype uint16
	}{
		{"db.weft.local.", miekg.TypeA}, {"web.weft.local.", miekg.TypeA}, {"web.weft.local.", miekg.TypeAAAA}, {"NoSuch.weft.local.", miekg.TypeA},
		{"web.", miekg.TypeA}, {"2.0.32.10.in-addr.arpa.", miekg.TypePTR}, {"x.apps.weft.local.", miekg.TypeA},
	} {
		packet, _ := question(c.name, c.qtype).SetEdns0(1232, false).Pack()
		q, buf := new(query), make([]byte, 0, maxUDP)
		if n := testing.AllocsPerRun(100, func() {
			if !q.parse(packet) {
				t.Fatal("the query was not parsed")
			}
			if _, _, ok := table.answer(buf[:0], q, 1); !ok {
				t.Fatal("the query was not answered")
			}
		}); n != 0 {
			t.Errorf("%s: answering took %v allocations, want 0", c.name, n)
		}
	}
}

// The sockets keep answering whatever they receive, and close on request.
func TestConcurrentPacketsOfAllKinds(t *testing.T) {
	_, addr := start(t, Options{})
	var conns []net.Conn
	for range 8 {
		c, err := net.Dial("udp4", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		conns = append(conns, c)
	}

	packet, _ := question("db.weft.local.", miekg.TypeA).Pack()
	odd := append([]byte(nil), packet...)
	odd[2] = 0x28 // an update
	buf := make([]byte, 512)

	for range 20 {
		for _, c := range conns {
			c.Write(packet)
			c.Write(odd)
			c.Write(packet[:20])
		}
		for _, c := range conns {
			c.SetReadDeadline(time.Now().Add(30 * time.Second))
			good := 0
			for range 3 {
				n, err := c.Read(buf)
				if err != nil {
					t.Fatal(err)
				}
				if m := new(miekg.Msg); m.Unpack(buf[:n]) == nil && len(m.Answer) == 1 {
					good++
				}
			}
			if good != 1 {
				t.Fatalf("got %d correct answers, want 1", good)
			}
		}
	}
}

func BenchmarkAnswer(b *testing.B) {
	table := testTable()
	packet, _ := question("db.weft.local.", miekg.TypeA).Pack()
	q, buf := new(query), make([]byte, 0, maxUDP)
	for b.Loop() {
		q.parse(packet)
		table.answer(buf, q, 1)
	}
}

// BenchmarkChange adds one name and removes one, in tables of two sizes.
func BenchmarkChange(b *testing.B) {
	for _, size := range []int{10, 100000} {
		b.Run(map[int]string{10: "10", 100000: "100000"}[size], func(b *testing.B) {
			e := NewTable("weft.local", []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12")}, nil).Edit()
			for i := range size {
				e.Add(Record{Name: "n" + netip.AddrFrom4([4]byte{0, byte(i >> 16), byte(i >> 8), byte(i)}).String() + ".weft.local", Addr: netip.AddrFrom4([4]byte{10, 32 + byte(i>>16), byte(i >> 8), byte(i)}), Host: "h"})
			}
			table := e.Done()
			r := Record{Name: "web.weft.local", Addr: netip.MustParseAddr("10.47.0.1"), Host: "h"}

			for b.Loop() {
				e := table.Edit()
				e.Add(r)
				table = e.Done()
				e = table.Edit()
				e.Remove(r)
				table = e.Done()
			}
		})
	}
}

// All packets from one address go to the same socket, whatever their port. Adjacent addresses go to other sockets.
func TestPacketsAreSteeredBySourceAddress(t *testing.T) {
	conns, err := listenUDP("udp4", netip.MustParseAddrPort("127.0.53.1:0"))
	if err != nil {
		t.Fatal(err)
	}
	defer closeAll(conns)
	at := conns[0].LocalAddr().(*net.UDPAddr)

	const times = 20
	for last := byte(1); last <= 2*socketsPerAddress; last++ {
		for range times {
			c, err := net.DialUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, last)}, at)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := c.Write([]byte{last}); err != nil {
				t.Fatal(err)
			}
			c.Close()
		}

		conn := conns[(127<<24+int(last))%socketsPerAddress]
		if err := conn.SetReadDeadline(time.Now().Add(30 * time.Second)); err != nil {
			t.Fatal(err)
		}
		for i := range times {
			buf := make([]byte, 8)
			if n, _, err := conn.ReadFrom(buf); err != nil || n != 1 || buf[0] != last {
				t.Fatalf("packet %d from 127.0.0.%d: read %x, %v; want the source's last byte", i, last, buf[:n], err)
			}
		}
	}

	six, err := listenUDP("udp6", netip.MustParseAddrPort("[::1]:0"))
	if err != nil {
		t.Fatal(err)
	}
	defer closeAll(six)
	for range times {
		c, err := net.DialUDP("udp6", nil, six[0].LocalAddr().(*net.UDPAddr))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Write([]byte{6}); err != nil {
			t.Fatal(err)
		}
		c.Close()
	}

	if err := six[1].SetReadDeadline(time.Now().Add(30 * time.Second)); err != nil { // ::1
		t.Fatal(err)
	}
	for i := range times {
		if _, _, err := six[1].ReadFrom(make([]byte, 8)); err != nil {
			t.Fatalf("packet %d from ::1 did not reach the second socket: %v", i, err)
		}
	}
}
