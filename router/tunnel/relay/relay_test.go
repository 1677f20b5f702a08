package relay

import (
	"context"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"weft/internal/limit"
	"weft/internal/wait"
	"weft/peer"
)

// quiet is a connection that receives nothing until it is closed.
type quiet struct {
	closed chan struct{}
	once   sync.Once
}

func (q *quiet) Send([]byte) error           { return nil }
func (q *quiet) SendBatch([]byte, int) error { return nil }
func (q *quiet) Pending() bool               { return false }
func (q *quiet) Close()                      { q.once.Do(func() { close(q.closed) }) }
func (q *quiet) Receive() ([]byte, error) {
	<-q.closed
	return nil, io.EOF
}

// Stopping a relay closes its paths and their connections and ends its goroutines, and nothing starts afterwards. A
// host that is no longer a member loses its connection immediately.
func TestShutdownClosesPathsAndConnections(t *testing.T) {
	var evicted atomic.Bool
	r := New(Options{
		Tunnels: fakeTunnels{isMember: func(id peer.ID) bool { return id != peer.ID{3} || !evicted.Load() }},
		Log:     slog.New(slog.DiscardHandler),
	})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 3)
	there := peer.ID{1}
	go func() { ended <- r.Run(ctx) }()
	r.Want(peer.ID{2})
	serve := func(id peer.ID) {
		r.Serve(id, &quiet{closed: make(chan struct{})})
		ended <- nil
	}
	go serve(there)

	evicted.Store(true)
	serve(peer.ID{3})

	evicted.Store(false)
	go serve(peer.ID{3})
	for via := (peer.ID{}); via.IsZero(); _, via, _ = r.Way(peer.ID{3}) {
		time.Sleep(time.Millisecond)
	}
	evicted.Store(true)
	for range 2 {
		<-ended
	}

	for via := (peer.ID{}); via != there; _, via, _ = r.Way(there) {
		time.Sleep(time.Millisecond)
	}
	cancel()
	for range 2 {
		if err := <-ended; err != nil {
			t.Fatal(err)
		}
	}
	serve(there)
}

// A relay forwards packets between two hosts that it reaches directly, up to its rate limit. It forwards
// nothing if relaying is disabled.
func TestForward(t *testing.T) {
	ada, bob, eve := peer.ID{1}, peer.ID{2}, peer.ID{3}
	const size = 1 << 10
	send := func(forwards bool, from, to peer.ID) (passed, dropped uint64) {
		r := New(Options{Forward: forwards})
		now := time.Now()
		r.direct.Store(&directHosts{byID: map[peer.ID]Host{ada: {ID: ada}, bob: {ID: bob}}})
		for range 2 * burstBytes / size {
			m := message{kind: kindData, onward: true, id: to, body: make([]byte, size-headerSize)}
			r.forward(now, from, m, m.append(nil), size)
		}
		return r.Counts()
	}

	if passed, dropped := send(true, ada, bob); passed != burstBytes/size || dropped != burstBytes/size {
		t.Errorf("forwarded %d datagrams of a burst and dropped %d, want %d each", passed, dropped, burstBytes/size)
	}
	for _, c := range []struct {
		forwards bool
		from, to peer.ID
	}{{true, eve, bob}, {true, ada, eve}, {false, ada, bob}} {
		if passed, _ := send(c.forwards, c.from, c.to); passed > 0 {
			t.Errorf("%+v: datagrams were forwarded, want none", c)
		}
	}
}

// The directly reachable hosts are listed every second while they are in use, and otherwise only on demand.
func TestDirectHostsAreListedOnlyWhileInUse(t *testing.T) {
	lists := 0
	r := New(Options{Tunnels: fakeTunnels{direct: func() []Host { lists++; return []Host{{ID: peer.ID{1}}} }}})
	look := func() { r.maintainPaths(t.Context(), time.Now()) }
	use := func() {
		if got := r.cachedDirectHosts().candidates; len(got) != 1 {
			t.Errorf("the reachable hosts are %v, want one", got)
		}
	}

	for i, step := range []struct {
		do    func()
		lists int
	}{{look, 0}, {look, 0}, {use, 1}, {use, 1}, {look, 2}, {use, 2}, {look, 3}, {look, 3}, {use, 4}} {
		step.do()
		if lists != step.lists {
			t.Fatalf("step %d: listed the hosts %d times, want %d", i, lists, step.lists)
		}
	}
}

func TestOneSenderCannotExhaustRelay(t *testing.T) {
	ada, bob := peer.ID{1}, peer.ID{2}
	r := New(Options{Forward: true})
	now := time.Now()
	r.direct.Store(&directHosts{byID: map[peer.ID]Host{ada: {ID: ada}, bob: {ID: bob}}})
	send := func(from, to peer.ID) (dropped bool) {
		_, before := r.Counts()
		m := message{kind: kindData, onward: true, id: to, body: make([]byte, 1000)}
		r.forward(now, from, m, m.append(nil), headerSize+len(m.body))
		_, after := r.Counts()
		return after > before
	}

	for range 2 * burstBytes / 1000 {
		send(ada, bob)
	}
	if greedy, other := send(ada, bob), send(bob, ada); !greedy || other {
		t.Errorf("dropped = %v for the sender beyond the limit and %v for the other, want true and false",
			greedy, other)
	}
}

// finite is a connection that delivers some datagrams and ends.
type finite struct{ left int }

func (*finite) Send([]byte) error           { return nil }
func (*finite) SendBatch([]byte, int) error { return nil }
func (*finite) Pending() bool               { return false }
func (*finite) Close()                      {}
func (f *finite) Receive() ([]byte, error) {
	f.left--
	if f.left < 0 {
		return nil, io.EOF
	}
	return make([]byte, 1000), nil
}

func TestTCPIsRateLimited(t *testing.T) {
	r := New(Options{Tunnels: fakeTunnels{}, Log: slog.New(slog.DiscardHandler)})
	defer r.closePaths()
	r.tcpLimit = limit.NewBandwidth[peer.ID](1, 3000)
	r.Serve(peer.ID{1}, &finite{left: 10})
	if _, dropped := r.Counts(); dropped != 7 {
		t.Errorf("%d of 10 datagrams were dropped, want 7", dropped)
	}
}

// A peer is also dialed after its tunnel process was replaced, although UDP works.
func TestTCPLogDoesNotBlameUDP(t *testing.T) {
	var log strings.Builder
	r := New(Options{
		Tunnels: fakeTunnels{}, Log: slog.New(slog.NewTextHandler(&log, nil)),
	})
	defer r.closePaths()
	r.Serve(peer.ID{1}, &finite{})
	if got := log.String(); !strings.Contains(got, "TCP fallback") || strings.Contains(got, "UDP") {
		t.Errorf("the log has %q, want the connection without a claim about UDP", got)
	}
}

// A dial may succeed after its path was closed as idle.
func TestClosedPathRefusesTCP(t *testing.T) {
	path, err := newRelayPath(peer.ID{1}, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	path.close()

	tcp := &quiet{closed: make(chan struct{})}
	if path.adoptTCP(time.Now(), tcp, true) != tcp {
		t.Error("a closed path has adopted a connection, which nothing will close")
	}
}

// While another program has the relay port, paths fall back to TCP. The port stays free while its owner restarts.
func TestBusyRelayPort(t *testing.T) {
	owner, err := net.ListenUDP("udp6", nil)
	if err != nil {
		t.Skipf("no IPv6: %v", err)
	}
	defer owner.Close()
	port := owner.LocalAddr().(*net.UDPAddr).Port

	dialed, maintained := make(chan struct{}, 1), make(chan struct{}, 1)
	r := New(Options{
		Port: port,
		Tunnels: fakeTunnels{
			isMember: func(peer.ID) bool {
				wait.Signal(maintained)
				return true
			},
			onDial: func() { wait.Signal(dialed) },
		},
		Log: slog.New(slog.DiscardHandler),
	})
	r.Want(peer.ID{1})
	r.paths[peer.ID{1}].stateSince = time.Now().Add(-tcpFallbackDelay)

	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		r.Run(ctx)
	}()
	defer func() {
		cancel()
		<-ended
	}()

	select {
	case <-ended:
		t.Fatal("Run has returned, so no path falls back to TCP")
	case <-dialed:
	}

	// The first signal is from the round that has dialed, and the second from a round after the port was freed.
	owner.Close()
	<-maintained
	<-maintained
	if r.conn.Load() != nil {
		t.Error("the relay has taken the port from its owner")
	}
}
