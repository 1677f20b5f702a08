package dns

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	miekg "github.com/miekg/dns"
)

func TestTCPConnections(t *testing.T) {
	s := newServer(t, Options{})
	s.limits.idleTimeout = 100 * time.Millisecond
	addr := listen(t, s)
	run(t, s)

	// Several queries pipelined on one connection are answered in order, and then the connection is idle.
	co := dialFrom(t, netip.MustParseAddr("127.0.0.1"), "tcp", addr)
	c := co.Conn
	if _, err := c.Write(framed(t, "db.weft.local.", "nosuch.weft.local.", "web.weft.local.")); err != nil {
		t.Fatal(err)
	}
	var got []int
	for range 3 {
		m, err := co.ReadMsg()
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, len(m.Answer))
	}
	if !slices.Equal(got, []int{1, 0, 2}) {
		t.Errorf("the replies have %v answers, want [1 0 2]", got)
	}
	if _, err := c.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("read on an idle connection: %v, want it closed", err)
	}
}

func TestOneClientCannotUseAllTCPConnections(t *testing.T) {
	s := newServer(t, Options{})
	// Only the limit closes a connection.
	s.limits.firstQueryTimeout, s.limits.idleTimeout = time.Hour, time.Hour
	s.limits.maxConnsPerSource = 2
	addr := listen(t, s)
	run(t, s)

	for i, want := range []bool{true, true, false} {
		c := dialFrom(t, netip.MustParseAddr("127.0.0.1"), "tcp", addr)
		err := c.WriteMsg(question("db.weft.local.", miekg.TypeA))
		if err == nil {
			_, err = c.ReadMsg()
		}
		if answered := err == nil; answered != want || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("connection %d: error %v; want two connections answered, and the third closed", i+1, err)
		}
	}
}

// framed returns address queries as a client pipelines them over TCP.
func framed(t testing.TB, names ...string) (out []byte) {
	t.Helper()
	for _, name := range names {
		p, err := question(name, miekg.TypeA).Pack()
		if err != nil {
			t.Fatal(err)
		}
		out = append(binary.BigEndian.AppendUint16(out, uint16(len(p))), p...)
	}
	return out
}

// On one connection, a mesh name and a public name are answered while another query waits for upstream servers. A
// client that sends more queries than may be pending still gets all its answers.
func TestPipeliningIsConcurrent(t *testing.T) {
	slow, many := make(chan struct{}), make(chan struct{})
	answerSlow, answerMany := sync.OnceFunc(func() { close(slow) }), sync.OnceFunc(func() { close(many) })
	live := answering("203.0.113.1", 60)
	up, asked := scripted(t, func(q *miekg.Msg) *miekg.Msg {
		switch q.Question[0].Name[0] {
		case 's':
			<-slow
		case 'm':
			<-many
		}
		return live(q)
	})
	t.Cleanup(answerMany)
	t.Cleanup(answerSlow)
	_, addr := start(t, Options{Upstream: []netip.AddrPort{up}, FallbackTimeout: time.Minute})
	conn, err := miekg.DialTimeout("tcp", addr, 30*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(20 * time.Second))

	if _, err := conn.Conn.Write(framed(t, "slow.example.com.", "db.weft.local.", "quick.example.com.")); err != nil {
		t.Fatal(err)
	}
	for i, want := range []string{"db.weft.local.", "quick.example.com.", "slow.example.com."} {
		if i == 2 {
			answerSlow()
		}
		if m, err := conn.ReadMsg(); err != nil || m.Question[0].Name != want || len(m.Answer) != 1 {
			t.Fatalf("%v %v, want the answer for %s", m, err, want)
		}
	}

	var names []string
	for i := range maxFlightsPerSource + 20 {
		names = append(names, fmt.Sprintf("m%d.example.com.", i))
	}
	if _, err := conn.Conn.Write(framed(t, names...)); err != nil {
		t.Fatal(err)
	}
	// Pending queries are still answered after a half-close.
	conn.Conn.(*net.TCPConn).CloseWrite()
	await(t, "they are at the upstream server", func() bool { return asked.Load() >= maxPipelined })
	answerMany()
	for range names {
		if m, err := conn.ReadMsg(); err != nil || len(m.Answer) != 1 {
			t.Fatalf("a pipelined query got %v, %v; want one answer", m, err)
		}
	}
}

// All connections of a client share one limit on pending queries, and further queries wait. Pending queries use little
// memory, whatever they contain.
func TestManyConnectionsOfOneClient(t *testing.T) {
	release := make(chan struct{})
	answer := sync.OnceFunc(func() { close(release) })
	live := answering("203.0.113.1", 60)
	up, asked := scripted(t, func(q *miekg.Msg) *miekg.Msg { <-release; return live(q) })
	t.Cleanup(answer)
	s, addr := start(t, Options{Upstream: []netip.AddrPort{up}, FallbackTimeout: time.Minute})
	s.resolver.mu.Lock()
	// The client has used up its share over UDP.
	s.resolver.flightsBySource[querySource{addr: loopback.Addr()}] = maxFlightsPerSource
	s.resolver.mu.Unlock()

	large := func(i int) []byte {
		q := question(fmt.Sprintf("n%d.example.com.", i), miekg.TypeA)
		q.SetEdns0(1232, false)
		q.IsEdns0().Option = []miekg.EDNS0{&miekg.EDNS0_LOCAL{Code: 65001, Data: make([]byte, 65000)}}
		p, err := q.Pack()
		if err != nil {
			t.Fatal(err)
		}
		return append(binary.BigEndian.AppendUint16(nil, uint16(len(p))), p...)
	}
	heap := func() int {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}

	// A first query makes the server allocate its own buffers.
	ask(t, "udp", addr, question("db.weft.local.", miekg.TypeA))
	before := heap()
	const conns, each = 10, 30
	var clients sync.WaitGroup
	for i := range conns {
		conn, err := miekg.DialTimeout("tcp", addr, 30*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(30 * time.Second))
		clients.Go(func() {
			for j := range each {
				if _, err := conn.Conn.Write(large(each*i + j)); err != nil {
					t.Errorf("write on connection %d failed: %v", i, err)
				}
			}
		})
		clients.Go(func() {
			for range each {
				if m, err := conn.ReadMsg(); err != nil || len(m.Answer) != 1 {
					t.Errorf("connection %d got %v, %v; want one answer", i, m, err)
					return
				}
			}
		})
	}

	await(t, "all that may be is in hand", func() bool {
		s.resolver.mu.Lock()
		defer s.resolver.mu.Unlock()
		return asked.Load() >= maxPipelined && len(s.resolver.flights) >= maxPipelined // asked counts retries, too
	})
	s.resolver.mu.Lock()
	if got := len(s.resolver.flights); got != maxPipelined {
		t.Errorf("%d queries are in flight, want %d", got, maxPipelined)
	}
	s.resolver.mu.Unlock()
	await(t, "what is in hand takes little, when all have come to rest", func() bool { return heap()-before < maxPipelined*65000/2 })

	answer()
	clients.Wait()
	s.clients.mu.Lock()
	defer s.clients.mu.Unlock()
	for _, one := range s.clients.byAddr {
		await(t, "all places are given back", func() bool { return len(one.pending) == 0 })
	}
}

// A client that the ACL no longer allows is refused on its open connections, too.
func TestACLAppliesToOpenConnections(t *testing.T) {
	var no atomic.Bool
	_, addr := start(t, Options{Allow: func(netip.Addr) bool { return !no.Load() }})
	c, err := miekg.DialTimeout("tcp", addr, 30*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(20 * time.Second))

	for _, want := range []int{miekg.RcodeSuccess, miekg.RcodeRefused} {
		if err := c.WriteMsg(question("db.weft.local.", miekg.TypeA)); err != nil {
			t.Fatal(err)
		}
		if m, err := c.ReadMsg(); err != nil || m.Rcode != want {
			t.Errorf("%v %v, want %s", m, err, miekg.RcodeToString[want])
		}
		no.Store(true)
	}
}

// failing is a listener that returns its errors in order, and then accepts connections.
type failing struct {
	net.Listener
	errs []error
}

func (f *failing) Accept() (net.Conn, error) {
	if len(f.errs) == 0 {
		c, _ := net.Pipe()
		return c, nil
	}
	err := f.errs[0]
	f.errs = f.errs[1:]
	return nil, &net.OpError{Op: "accept", Err: os.NewSyscallError("accept4", err)}
}

// A listener survives errors of a single connection, and a lack of resources for a new one.
func TestListenerSurvivesAcceptErrors(t *testing.T) {
	for _, c := range []struct {
		errs []error
		ends bool
	}{
		{[]error{syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM}, false},
		{[]error{syscall.EPROTO, syscall.ENETDOWN, syscall.EHOSTUNREACH, syscall.EOPNOTSUPP, syscall.EPERM}, false},
		{[]error{syscall.EMFILE, syscall.EBADF}, true},
		{[]error{syscall.EINVAL}, true},
		{[]error{net.ErrClosed}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			conn, err := acceptWithRetry(&failing{errs: c.errs})
			if err == nil {
				conn.Close()
			}
			if (err != nil) != c.ends {
				t.Errorf("after the errors %v, Accept returned %v; want failure = %v", c.errs, err, c.ends)
			}
		})
	}
}

// A client that sends queries and never reads must not prevent the server from stopping.
func TestStalledClientDoesNotBlockShutdown(t *testing.T) {
	s := newServer(t, Options{})
	s.limits.writeTimeout = 50 * time.Millisecond
	addr := listen(t, s)
	stop := run(t, s)
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(30 * time.Second))

	out := framed(t, "many.weft.local.")
	for {
		if _, err := c.Write(out); err != nil {
			if errors.Is(err, net.ErrClosed) || isTimeout(err) {
				t.Fatalf("write: %v, want a connection closed by the server", err)
			}
			break
		}
	}
	stop()
}

func isTimeout(err error) bool {
	var ne net.Error
	return errors.As(err, &ne) && ne.Timeout()
}
