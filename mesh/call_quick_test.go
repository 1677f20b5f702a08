package mesh

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"weft/internal/wait"
	"weft/mesh/session"
	"weft/peer"
)

func withoutQuickCalls(o *Options) { o.Features = 0 }

func TestRoundTripsOfACall(t *testing.T) {
	const rtt = 100 * time.Millisecond
	for name, tt := range map[string]struct {
		server func(*Options)
		body   int
		trips  time.Duration
	}{
		"quick":           {func(*Options) {}, 10, 2},
		"earlier release": {withoutQuickCalls, 10, 5},
		"large request":   {func(*Options) {}, session.MaxRequest, 5},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				w.setRTT(rtt)
				a, b := w.box("host1"), w.box("host2")
				a.found(tt.server)
				b.join(a)
				w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, b) })

				body := bytes.Repeat([]byte("x"), tt.body)
				began := time.Now()
				reply, err := b.mesh.Call(t.Context(), a.id.ID(), "say", body)
				if want := string(body) + " to host1 from " + b.id.ID().String(); err != nil || string(reply) != want {
					t.Errorf("the call returned %.40q, %v", reply, err)
				}
				if trips := time.Since(began) / rtt; trips != tt.trips {
					t.Errorf("the call took %d round trips, want %d", trips, tt.trips)
				}
			})
		})
	}
}

// What the hellos would have revealed makes the server decline, so that an ordinary session decides.
func TestQuickCallLeavesAdmissionToASession(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(server *Mesh, caller *host)
		want   RefusalCode
	}{
		"no founding yet": {func(m *Mesh, _ *host) { m.members.genesis = Genesis{} }, Accepted},
		"another mesh":    {func(m *Mesh, _ *host) { m.members.genesis.Nonce++ }, RefusedGenesis},
		"another start":   {func(_ *Mesh, h *host) { h.rec.BootNonce++ }, Accepted},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				a, b := w.box("host1"), w.box("host2")
				a.found()
				b.join(a)
				w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, b) })

				a.mesh.mu.Lock()
				tt.change(a.mesh, a.mesh.members.hosts[b.id.ID()])
				a.mesh.mu.Unlock()
				_, err := b.mesh.Call(t.Context(), a.id.ID(), "say", nil)
				got := Accepted
				if r, refused := errors.AsType[*Refusal](err); refused {
					got = r.Code
				} else if err != nil {
					t.Fatal(err)
				}
				if n := a.mesh.Counters()["quick_calls_declined"]; got != tt.want || n != 1 {
					t.Errorf("the result is %d after %d declined calls, want %d after one", got, n, tt.want)
				}
			})
		})
	}
}

func TestEvictionEndsCalls(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		// The tunnel outlives the eviction.
		w.joinsOnly = true
		a, b := w.box("host1"), w.box("host2")
		var running, served atomic.Int32
		block := func(o *Options) {
			o.Handle = func(ctx context.Context, _ peer.ID, _ string, _ []byte) ([]byte, error) {
				served.Add(1)
				running.Add(1)
				defer running.Add(-1)
				<-ctx.Done()
				return nil, nil
			}
		}
		a.found(block)
		b.launch(block, func(o *Options) { o.Targets = []string{a.target()} })
		w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, b) })
		var calls sync.WaitGroup
		callEachOther := func() {
			for from, to := range map[*box]*box{a: b, b: a} {
				calls.Go(func() {
					if _, err := from.mesh.Call(t.Context(), to.id.ID(), "wait", nil); err == nil {
						t.Errorf("the call from %s succeeded", from.name)
					}
				})
			}
		}

		callEachOther()
		w.within(time.Second, "two calls", func() bool { return running.Load() == 2 })

		if err := a.mesh.ReplaceSecret(t.Context(), b.id.ID()); err != nil {
			t.Fatal(err)
		}
		w.within(time.Second, "the end of the calls", func() bool { return running.Load() == 0 })

		callEachOther()
		calls.Wait()
		if n := served.Load(); n != 2 {
			t.Errorf("%d calls were served, want only the 2 from before the eviction", n)
		}
	})
}

// recordingNetwork keeps what was first written to the latest connection.
type recordingNetwork struct {
	SocketFactory
	first atomic.Pointer[[]byte]
}

type recordingConn struct {
	net.Conn
	to   *recordingNetwork
	once sync.Once
}

func (n *recordingNetwork) Dial(ctx context.Context, addr netip.AddrPort) (net.Conn, error) {
	c, err := n.SocketFactory.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &recordingConn{Conn: c, to: n}, nil
}

func (c *recordingConn) Write(b []byte) (int, error) {
	c.once.Do(func() { c.to.first.Store(new(bytes.Clone(b))) })
	return c.Conn.Write(b)
}

func TestQuickCallIsServedOnce(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		recorder := &recordingNetwork{SocketFactory: b.host}
		a.found()
		b.launch(func(o *Options) {
			o.Targets = []string{a.target()}
			o.Network = recorder
		})
		w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, b) })
		if _, err := b.mesh.Call(t.Context(), a.id.ID(), "say", nil); err != nil {
			t.Fatal(err)
		}

		request := *recorder.first.Load()
		for _, at := range []netip.Addr{a.control(), a.addr} {
			conn, err := b.host.Dial(t.Context(), netip.AddrPortFrom(at, DefaultPort))
			if err != nil {
				t.Fatal(err)
			}
			_, _ = conn.Write(request)
			_, _ = io.ReadAll(conn)
			_ = conn.Close()
		}
		advance(time.Second)
		if n := a.mesh.Counters(); n["calls_served"] != 1 || n["quick_calls_declined"] != 2 {
			t.Errorf("counters %v, want one call served and two declined", n)
		}
	})
}

// stallingNetwork hands each accepted connection over late, like the kernel of a stopped process.
type stallingNetwork struct {
	SocketFactory
	stall atomic.Int64 // a time.Duration
}

type stallingListener struct {
	net.Listener
	of *stallingNetwork
}

func (n *stallingNetwork) Listen(ctx context.Context, addr netip.AddrPort) (net.Listener, error) {
	ln, err := n.SocketFactory.Listen(ctx, addr)
	return stallingListener{ln, n}, err
}

func (l stallingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	time.Sleep(time.Duration(l.of.stall.Load()))
	return c, err
}

func TestAbandonedQuickCallIsNotServed(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		stalling := &stallingNetwork{SocketFactory: a.host}
		a.found(func(o *Options) { o.Network = stalling })
		b.join(a)
		w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, b) })

		stalling.stall.Store(int64(5 * time.Second))
		ctx, cancel := b.mesh.WithTimeout(t.Context(), time.Second, a.id.ID())
		defer cancel()
		if _, err := b.mesh.Call(ctx, a.id.ID(), "say", nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("the call returned %v, want a timeout", err)
		}

		stalling.stall.Store(0)
		advance(10 * time.Second)
		if n := a.mesh.Counters(); n["calls_served"] != 0 || n["quick_calls_declined"] != 1 {
			t.Errorf("counters %v, want no call served and one declined", n)
		}
	})
}

// A rotation that evicts nobody ends no call, and later ones are still quick.
func TestCallsOutliveARotation(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		a.found(func(o *Options) {
			o.Handle = func(ctx context.Context, _ peer.ID, _ string, _ []byte) ([]byte, error) {
				return nil, wait.Sleep(ctx, 10*time.Second)
			}
		})
		b.join(a)
		w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, b) })

		var rotation sync.WaitGroup
		defer rotation.Wait()
		rotation.Go(func() {
			time.Sleep(time.Second)
			if err := a.mesh.ReplaceSecret(t.Context()); err != nil {
				t.Error(err)
			}
		})
		for _, when := range []string{"during", "after"} {
			if _, err := b.mesh.Call(t.Context(), a.id.ID(), "wait", nil); err != nil {
				t.Errorf("the call %s the rotation: %v", when, err)
			}
		}
		if n := a.mesh.Counters()["quick_calls_declined"]; n != 0 || !agree(a, b) {
			t.Errorf("%d calls were declined, or the hosts have different secrets", n)
		}
	})
}

func TestReplayWindow(t *testing.T) {
	var w replayWindow
	for i, step := range []struct {
		nonce, seq uint64
		want       bool
	}{
		{1, 1, true}, {1, 1, false}, {1, 3, true}, {1, 2, true}, {1, 2, false}, {1, 1, false},
		{1, 100, true}, {1, 37, true}, {1, 36, false}, {1, 3, false}, {2, 1, true},
	} {
		if got := w.accept(step.nonce, step.seq); got != step.want {
			t.Errorf("step %d: accept(%d, %d) = %v, want %v", i, step.nonce, step.seq, got, step.want)
		}
	}
}
