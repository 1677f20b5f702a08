package dns

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	miekg "github.com/miekg/dns"
)

func reply(name string, rrs ...string) *miekg.Msg {
	m := new(miekg.Msg).SetReply(question(name, miekg.TypeA))
	for _, s := range rrs {
		rr, err := miekg.NewRR(s)
		if err != nil {
			panic(err)
		}
		if rr.Header().Rrtype == miekg.TypeSOA {
			m.Ns = append(m.Ns, rr)
		} else {
			m.Answer = append(m.Answer, rr)
		}
	}
	return m
}

// scripted is an upstream server whose replies are a function of the query. It ignores probes.
func scripted(t *testing.T, f func(q *miekg.Msg) *miekg.Msg) (addr netip.AddrPort, asked *atomic.Int32) {
	asked = new(atomic.Int32)
	return serving(t, func(q *miekg.Msg) *miekg.Msg {
		if q.Question[0].Qtype == miekg.TypeHINFO {
			return nil
		}
		asked.Add(1)
		return f(q)
	}), asked
}

// serving is a UDP upstream server that answers every query by calling a function.
func serving(t *testing.T, f func(q *miekg.Msg) *miekg.Msg) netip.AddrPort {
	pc, err := net.ListenPacket("udp4", "127.0.53.1:0")
	if err != nil {
		t.Fatal(err)
	}

	started := make(chan struct{})
	srv := &miekg.Server{
		PacketConn:        pc,
		NotifyStartedFunc: func() { close(started) },
		Handler: miekg.HandlerFunc(func(w miekg.ResponseWriter, q *miekg.Msg) {
			if m := f(q); m != nil {
				w.WriteMsg(m)
			}
		}),
	}
	done := make(chan struct{})
	go func() { srv.ActivateAndServe(); close(done) }()
	<-started
	t.Cleanup(func() { srv.Shutdown(); <-done })
	return pc.LocalAddr().(*net.UDPAddr).AddrPort()
}

func answering(ip string, ttl int) func(*miekg.Msg) *miekg.Msg {
	return func(q *miekg.Msg) *miekg.Msg {
		m := new(miekg.Msg).SetReply(q)
		rr, _ := miekg.NewRR(fmt.Sprintf("%s %d IN A %s", q.Question[0].Name, ttl, ip))
		m.Answer = append(m.Answer, rr)
		return m
	}
}

func TestSplitDomainsAndRebinding(t *testing.T) {
	public, _ := scripted(t, answering("10.0.0.1", 60))
	corp, _ := scripted(t, answering("10.1.1.7", 60))
	eu, _ := scripted(t, answering("10.1.2.7", 60))
	o := Options{Upstream: []netip.AddrPort{public}, Forward: map[string][]netip.AddrPort{"corp.example": {corp}, "EU.corp.example.": {eu}}}

	for refuse, want := range map[bool]string{false: "NOERROR www.example.com. A 10.0.0.1", true: "REFUSED"} {
		o.RefusePrivate = refuse
		_, addr := start(t, o)
		for name, want := range map[string]string{
			"www.example.com.":   want,
			"www.corp.example.":  "NOERROR www.corp.example. A 10.1.1.7",
			"corp.example.":      "NOERROR corp.example. A 10.1.1.7",
			"x.eu.Corp.example.": "NOERROR x.eu.Corp.example. A 10.1.2.7",
			`a\.corp.example.`:   strings.Replace(want, "www.example.com.", `a\.corp.example.`, 1), // a label with a dot in it
		} {
			if got := tell(ask(t, "udp", addr, question(name, miekg.TypeA))); got != want {
				t.Errorf("%s, refuse %v: %s, want %s", name, refuse, got, want)
			}
		}
	}

	if _, err := New(Options{Forward: map[string][]netip.AddrPort{"a..b": {corp}}}); err == nil {
		t.Error("accepted an invalid domain")
	}
}

// Addresses whose meaning depends on the client's network are rejected in every record type and encoding.
// Other addresses are accepted.
func TestRebindProtection(t *testing.T) {
	var data atomic.Pointer[string]
	up, _ := scripted(t, func(q *miekg.Msg) *miekg.Msg {
		m := new(miekg.Msg).SetReply(q)
		rr, err := miekg.NewRR(q.Question[0].Name + " 60 IN " + *data.Load())
		if err != nil {
			t.Errorf("the test's record %q does not parse: %v", *data.Load(), err)
			return m
		}
		m.Answer = append(m.Answer, rr)
		if _, is := rr.(*miekg.SRV); is {
			rr, _ := miekg.NewRR("target.example. 60 IN A 10.0.0.1")
			m.Extra = append(m.Extra, rr)
		}
		return m
	})
	s, addr := start(t, Options{Upstream: []netip.AddrPort{up}, RefusePrivate: true})
	s.SetTable(NewTable("weft.local", []netip.Prefix{netip.MustParsePrefix("8.8.0.0/16"), netip.MustParsePrefix("2600:1::/32")}, nil))

	n := 0
	for text, refused := range map[string]bool{
		"A 10.0.0.1":                  true,
		"A 100.64.0.1":                true,
		"A 0.1.2.3":                   true,
		"A 127.0.0.1":                 true,
		"A 169.254.53.1":              true,
		"A 172.31.0.1":                true,
		"A 192.168.0.1":               true,
		"A 198.18.0.1":                true,
		"A 255.255.255.255":           true,
		"A 8.8.0.1":                   true,
		"A 9.9.9.9":                   false,
		"A 100.128.0.1":               false,
		"A 172.32.0.1":                false,
		"A 8.9.0.1":                   false,
		"A 192.0.0.170":               false,
		"AAAA ::":                     true,
		"AAAA ::1":                    true,
		"AAAA ::ffff:10.0.0.1":        true,
		"AAAA ::10.0.0.1":             true,
		"AAAA 64:ff9b::a00:1":         true,
		"AAAA 64:ff9b::808:1":         true,
		"AAAA 64:ff9b:1::a00:1":       true,
		"AAAA 2002:a00:1::1":          true,
		"AAAA fec0::1":                true,
		"AAAA fe80::1":                true,
		"AAAA fd00::1":                true,
		"AAAA 2600:1::1":              true,
		"AAAA 2600:2::1":              false,
		"AAAA 64:ff9b::909:909":       false,
		"AAAA 2002:909:909::1":        false,
		"HTTPS 1 . ipv4hint=10.0.0.1": true,
		"HTTPS 1 . ipv6hint=fd00::1":  true,
		"SVCB 1 . alpn=h2 ipv4hint=9.9.9.9,10.0.0.1": true,
		"HTTPS 1 . ipv4hint=9.9.9.9":                 false,
		"SRV 0 0 1 target.example.":                  true,
		"TXT 10.0.0.1":                               false,
	} {
		data.Store(&text)
		qtype, _, _ := strings.Cut(text, " ")
		n++
		m := ask(t, "udp", addr, question(fmt.Sprintf("n%d.example.", n), miekg.StringToType[qtype]))
		if got := m.Rcode == miekg.RcodeRefused; got != refused || (!got && len(m.Answer) != 1) {
			t.Errorf("%s: refused = %v, want %v, and one answer unless refused: %v", text, got, refused, m)
		}
	}
}

// The same query from many clients is sent upstream once, and one client cannot use up all upstream capacity.
func TestQueriesAreCoalescedAndLimitedPerClient(t *testing.T) {
	release := make(chan struct{})
	live := answering("203.0.113.1", 60)
	up, asked := scripted(t, func(q *miekg.Msg) *miekg.Msg { <-release; return live(q) })
	s, addr := start(t, Options{Upstream: []netip.AddrPort{up}})

	var clients sync.WaitGroup
	for range 20 {
		clients.Go(func() {
			if m := ask(t, "udp", addr, question("www.example.com.", miekg.TypeA)); len(m.Answer) != 1 {
				t.Errorf("reply to a coalesced query = %v, want one answer", m)
			}
		})
	}
	await(t, "all have asked", func() bool { return s.Counters().Forwarded >= 20 })

	src := querySource{addr: netip.MustParseAddr("10.32.0.1")}
	s.resolver.mu.Lock()
	s.resolver.flightsBySource[src] = maxFlightsPerSource
	s.resolver.mu.Unlock()
	if _, err := s.resolver.resolve(context.Background(), question("greedy.example.com.", miekg.TypeA), src); err != errBusy {
		t.Errorf("a query of a client at its limit returned %v, want errBusy", err)
	}

	close(release)
	clients.Wait()
	if n := asked.Load(); n != 1 {
		t.Errorf("sent %d upstream queries, want 1", n)
	}
}

// An upstream server that sends its reply byte by byte, and never finishes, delays the client only until the timeout.
func TestTricklingUpstreamTimesOut(t *testing.T) {
	var up netip.AddrPort
	var listener net.Listener
	await(t, "a port is free for UDP and TCP", func() (ok bool) {
		up, _ = scripted(t, func(q *miekg.Msg) *miekg.Msg {
			m := new(miekg.Msg).SetReply(q)
			m.Truncated = true // forces a retry over TCP
			return m
		})
		var err error
		listener, err = net.Listen("tcp4", up.String())
		return err == nil
	})

	var conns sync.WaitGroup
	conns.Go(func() {
		for {
			c, err := listener.Accept()
			if err != nil {
				return
			}
			conns.Go(func() {
				defer c.Close()
				tick := time.NewTicker(10 * time.Millisecond)
				defer tick.Stop()
				for _, err := c.Write([]byte{0xff, 0xff}); err == nil; _, err = c.Write([]byte{0}) {
					<-tick.C
				}
			})
		}
	})

	s, addr := start(t, Options{Upstream: []netip.AddrPort{up}, FallbackTimeout: 400 * time.Millisecond})
	for range 2 {
		m := ask(t, "tcp", addr, question("www.example.com.", miekg.TypeA))
		if len(m.Answer) != 0 || (m.Rcode == miekg.RcodeSuccess && !m.Truncated) {
			t.Errorf("reply = %v, want a failure or a truncated reply, without answers", m)
		}
	}
	if n := s.Counters().Forwarded; n != 2 {
		t.Errorf("counted %d forwarded queries, want 2", n)
	}

	listener.Close()
	conns.Wait()
}

// await polls until ok returns true, for at most 30 s.
func await(t *testing.T, what string, ok func() bool) {
	t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	deadline := time.After(30 * time.Second)
	for !ok() {
		select {
		case <-tick.C:
		case <-deadline:
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}
