package dns

import (
	"net/netip"
	"testing"
	"time"

	miekg "github.com/miekg/dns"

	"weft/internal/socketstore"
)

// sendOnce sends a query, and returns a function that waits for its answer and expects one A record.
func sendOnce(t *testing.T, network, addr, name string) (expect func(want string)) {
	t.Helper()
	conn, err := miekg.Dial(network, addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if err := conn.WriteMsg(question(name, miekg.TypeA)); err != nil {
		t.Fatal(err)
	}

	return func(want string) {
		t.Helper()
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(30 * time.Second))
		if m, err := conn.ReadMsg(); err != nil || len(m.Answer) != 1 || miekg.Field(m.Answer[0], 1) != want {
			t.Fatalf("%s over %s: got %v (%v), want %s", name, network, m, err, want)
		}
	}
}

// A server that drains answers the queries that it has read. The next server gets all others, once it has its names.
func TestQueriesPassBetweenServers(t *testing.T) {
	release := make(chan struct{})
	upstream, asked := scripted(t, func(q *miekg.Msg) *miekg.Msg {
		<-release
		return answering("192.0.2.1", 60)(q)
	})
	kept := socketstore.New(nil)
	first := newServer(t, Options{Upstream: []netip.AddrPort{upstream}, Sockets: kept, FallbackTimeout: time.Hour})
	stop := run(t, first)
	addr := listen(t, first)

	pendingUDP, pendingTCP := sendOnce(t, "udp", addr, "a.example.com."), sendOnce(t, "tcp", addr, "b.example.com.")
	await(t, "both queries are forwarded", func() bool { return asked.Load() >= 2 })
	first.Drain()
	close(release)
	pendingUDP("192.0.2.1")
	pendingTCP("192.0.2.1")
	await(t, "no socket is read", func() bool { return first.listenerGate.readers.Load() == 0 })

	queuedUDP, queuedTCP := sendOnce(t, "udp", addr, "new.weft.local."), sendOnce(t, "tcp", addr, "new.weft.local.")
	inherited := socketstore.New(nil)
	for key, group := range kept.InUse() {
		inherited.Inherit(key, group.Duplicate())
	}
	stop()

	second := newServer(t, Options{Sockets: inherited, Paused: true})
	if got := listen(t, second); got != addr {
		t.Fatalf("the second server listens on %s, want %s", got, addr)
	}
	run(t, second)
	container, _ := intercept(t, second, upstream, "10.32.0.0/12")
	intercepted := sendOnce(t, "udp", container.udp.LocalAddr().String(), "new.weft.local.")

	// A server that is not paused would use this time to answer NXDOMAIN.
	time.Sleep(50 * time.Millisecond)
	second.SetTable(NewTable(DefaultDomain, nil, records("h1", "new.weft.local.", "10.32.0.9")))
	second.Resume()
	for _, expect := range []func(string){queuedUDP, queuedTCP, intercepted} {
		expect("10.32.0.9")
	}
}

// Connections that have piled up during a restart wait for their turn, instead of being closed at the limit.
func TestServerCatchesUp(t *testing.T) {
	s := newServer(t, Options{})
	s.limits.maxConnsPerSource = 2
	s.catchingUp.Store(true)
	addr := listen(t, s)

	var queued []func(string)
	for range 10 {
		queued = append(queued, sendOnce(t, "tcp", addr, "db.weft.local."))
	}
	run(t, s)
	for _, expect := range queued {
		expect("10.32.0.2")
	}
}
