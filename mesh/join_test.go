package mesh

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/simnet"
	"weft/internal/wait"
	"weft/mesh/oplog"
	"weft/mesh/secret"
)

func TestThreeHostsJoin(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c := w.box("host1"), w.box("host2"), w.box("host3")
		a.found()
		b.join(a)
		w.within(2*time.Second, "two hosts", func() bool { return oneMesh(a, b) })

		// The third host does not join through the bootstrap host.
		c.join(b)
		took := w.within(4*time.Second, "three hosts", func() bool { return oneMesh(a, b, c) })
		t.Logf("third host everywhere after %v", took)
		if f := c.mesh.State().Genesis; f.Creator != a.id.ID() {
			t.Errorf("host3 learnt founding %v", f)
		}
		targets := c.mesh.Targets()
		if len(targets) != 1 {
			t.Fatalf("the targets of host3 = %+v, want one", targets)
		}
		if targets[0].State != TargetEstablished {
			t.Errorf("the target's state = %v, want %v", targets[0].State, TargetEstablished)
		}
		if want := b.id.ID(); targets[0].Peer != want {
			t.Errorf("the target's peer = %v, want %v", targets[0].Peer, want)
		}
		if targets[0].Err != "" {
			t.Errorf("the target's error = %q, want \"\"", targets[0].Err)
		}

		a.append("web")
		took = w.within(barWrite50, "the name everywhere", func() bool {
			return len(b.names(a)) == 1 && len(c.names(a)) == 1
		})
		t.Logf("name everywhere after %v", took)

		out, err := c.mesh.Call(t.Context(), a.id.ID(), "say", []byte("hello"))
		if err != nil || !strings.HasPrefix(string(out), "hello to host1 from "+c.id.ID().String()) {
			t.Errorf("Call = %q, %v; want a greeting that names both hosts", out, err)
		}
		if _, err := c.mesh.Call(t.Context(), a.id.ID(), "fail", nil); err == nil || err.Error() != "no such thing" {
			t.Errorf("a failing call returned %v, want \"no such thing\"", err)
		}
	})
}

// Hosts whose target starts later, hosts whose target has no Genesis yet, and hosts with several targets all end
// up in one mesh.
func TestTargetsThatStartLater(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c, d := w.box("host1"), w.box("host2"), w.box("host3"), w.box("host4")
		b.join(a)
		c.join(a, b)
		d.join(a, c)
		w.within(5*time.Second, "three hosts without a Founding", func() bool { return oneMesh(b, c, d) })
		if !b.mesh.State().Genesis.IsZero() {
			t.Error("a launch with peers bootstrapped a mesh")
		}
		if got := b.mesh.State().Waiting; len(got) != 1 || got[0] != a.target() {
			t.Errorf("host2 waits for %q", got)
		}
		ts := b.mesh.Targets()
		if (ts[0].State != TargetRetrying && ts[0].State != TargetConnecting) || ts[0].Reason != Unreachable || !strings.Contains(ts[0].Err, "nothing listens there") {
			t.Errorf("target that is not up: %+v", ts[0])
		}

		// Let the backoff reach its maximum.
		advance(3 * time.Minute)
		a.found()
		took := w.within(backoffMax+5*time.Second, "one mesh", func() bool { return oneMesh(a, b, c, d) })
		t.Logf("after %v", took)
		w.within(time.Second, "the founding known", func() bool {
			for _, x := range w.boxes {
				if x.mesh.State().Genesis.Creator != a.id.ID() || len(x.mesh.State().Waiting) != 0 {
					return false
				}
			}
			return true
		})
	})
}

func TestUnreachableTarget(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		a.found()

		w.cut([]*box{a}, []*box{b})
		b.join(a)
		w.within(10*time.Second, "a clear error", func() bool {
			ts := b.mesh.Targets()
			return ts[0].Reason == Unreachable && strings.Contains(ts[0].Err, "no answer")
		})

		w.heal([]*box{a}, []*box{b})
		w.within(20*time.Second, "one mesh", func() bool { return oneMesh(a, b) })

		if err := b.mesh.AddTargets([]string{"no.such.host:1"}, true); err != nil {
			t.Fatal(err)
		}
		w.within(time.Second, "the error of a name", func() bool {
			ts := b.mesh.Targets()
			return len(ts) == 1 && strings.Contains(ts[0].Err, "no such host")
		})

		if err := b.mesh.RemoveTargets([]string{"no.such.host:1"}); err != nil || len(b.mesh.Targets()) != 0 {
			t.Errorf("RemoveTargets returned %v and left %v, want no targets", err, b.mesh.Targets())
		}
		if err := b.mesh.RemoveTargets([]string{"no.such.host:1"}); err == nil {
			t.Error("forgetting an unknown target succeeds")
		}
		if !oneMesh(a, b) {
			t.Error("established connections did not stay")
		}
	})
}

// dialCounter counts the dials to each endpoint.
type dialCounter struct {
	SocketFactory

	mu sync.Mutex // guards n
	n  map[netip.AddrPort]int
}

func countDials(n SocketFactory) *dialCounter {
	return &dialCounter{SocketFactory: n, n: make(map[netip.AddrPort]int)}
}

func (d *dialCounter) Dial(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
	d.mu.Lock()
	d.n[to]++
	d.mu.Unlock()
	return d.SocketFactory.Dial(ctx, to)
}

// of returns the number of dials to all ports of an address.
func (d *dialCounter) of(a netip.Addr) (n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for to, k := range d.n {
		if to.Addr() == a {
			n += k
		}
	}
	return n
}

// Each of a host's endpoints is dialled at the normal rate, however many it has and even if they do not respond.
func TestAllUnresponsiveEndpointsAreDialled(t *testing.T) {
	for name, accepts := range map[string]bool{"silent": false, "accept": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				a := w.box("host1")
				dials := countDials(a.host)
				a.found(func(o *Options) { o.Network = dials })
				var bs []*box
				for i := range maxEndpoints {
					b := w.box(fmt.Sprint("dead", i))
					bs = append(bs, b)
					if accepts {
						b.listen()
					} else {
						b.host.Crash()
					}
				}
				last := bs[maxEndpoints-1]
				a.knows(last, bs[:maxEndpoints-1]...)

				advance(61 * time.Second)
				for _, b := range bs {
					if n := dials.of(b.addr); n < 12 {
						t.Errorf("%s was dialled %d times in a minute", b.name, n)
					}
				}
			})
		})
	}
}

// Up to 256 dead hosts do not delay each other: the join port of each is dialled every 5 s. During the first
// minutes, that includes hosts that were never reached.
func TestDeadHostsDoNotDelayEachOther(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a := w.box("host1")
		dials := countDials(a.host)
		a.found(func(o *Options) { o.Network = dials })
		var dead []netip.Addr
		for i := range 100 {
			x := w.box(fmt.Sprintf("dead%d", i))
			// Packets to a crashed host are silently dropped.
			x.host.Crash()
			a.knows(x)
			dead = append(dead, x.addr)
		}

		// The first dials are staggered, and the dial window must grow.
		advance(maxSpread + 10*time.Second)
		var before []int
		for _, addr := range dead {
			before = append(before, dials.of(addr))
			if dials.of(addr) == 0 {
				t.Fatalf("%v was never dialled", addr)
			}
		}

		advance(61 * time.Second)
		for i, addr := range dead {
			if n := dials.of(addr) - before[i]; n < 11 {
				t.Fatalf("dead%d was dialled %d times in a minute", i, n)
			}
		}
	})
}

// Hosts that accept connections but never respond, such as a suspended router, do not delay a join with a
// responsive host.
func TestUnresponsiveHostsDoNotDelayJoins(t *testing.T) {
	for _, n := range []int{20, 100, maxHostDials + 20} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				a, b := w.box("host1"), w.box("host2")
				b.join()
				a.found()
				for i := range n {
					x := w.box(fmt.Sprintf("silent%d", i))
					x.listen()
					a.knows(x)
				}
				advance(20 * time.Second)

				if err := a.mesh.AddTargets([]string{b.target()}, false); err != nil {
					t.Fatal(err)
				}
				took := w.within(2*time.Second, "the host that answers", func() bool { return a.sees(b) == Alive })
				t.Logf("met after %v", took)
			})
		})
	}
}

// A host is found even if something else responds at the first addresses in its record: the dialling host itself,
// another member, or a program other than weft.
func TestDialSkipsWrongResponders(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, member, silent := w.box("host1"), w.box("host2"), w.box("silent")
		silent.listen()
		a.found()
		member.join(a)
		w.within(5*time.Second, "two hosts", func() bool { return oneMesh(a, member) })
		joins := a.mesh.Counters()["joins"] + a.mesh.Counters()["joins_served"]

		all := []*box{a, member}
		for _, first := range []*box{a, member, silent} {
			x := w.box("behind-" + first.name)
			x.join() // without targets
			a.knows(x, first)
			all = append(all, x)
		}
		took := w.within(redialInterval+2*time.Second, "all of them", func() bool { return oneMesh(all...) })
		t.Logf("met after %v", took)
		if c := a.mesh.Counters(); c["joins"]+c["joins_served"]-joins > 2*uint64(len(all)) {
			t.Errorf("joined the wrong hosts: %v", c)
		}
	})
}

// namedNetwork resolves one name.
type namedNetwork struct {
	SocketFactory
	name string
	at   []netip.Addr
}

func (n *namedNetwork) Resolve(ctx context.Context, host string) ([]netip.Addr, error) {
	if host == n.name {
		return n.at, nil
	}
	return n.SocketFactory.Resolve(ctx, host)
}

// A target's name may resolve to another program and to this host itself before it resolves to a member.
func TestTargetWithSeveralAddresses(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, other := w.box("host1"), w.box("host2"), w.box("other")
		ln := other.listen()
		go func() {
			for {
				c, err := ln.Accept()
				if err != nil {
					return
				}
				// Closing any sooner would only look like a broken connection.
				_, _ = c.Read(make([]byte, 1))
				_, _ = c.Write([]byte("220 mail.example ESMTP ready, and more than a handshake is long\r\n"))
				_ = c.Close()
			}
		}()
		dns := &namedNetwork{SocketFactory: a.host, name: "weft.example", at: []netip.Addr{other.addr, a.addr}}
		a.found(func(o *Options) { o.Network, o.Targets = dns, []string{"weft.example"} })
		b.join()
		w.within(5*time.Second, "a clear reason", func() bool { return a.mesh.Targets()[0].Reason == NotWeft })

		dns.at = append(dns.at, b.addr)
		if err := a.mesh.AddTargets([]string{"weft.example"}, true); err != nil {
			t.Fatal(err)
		}
		w.within(5*time.Second, "one mesh", func() bool { return oneMesh(a, b) })
		if x := a.mesh.Targets()[0]; x.State != TargetEstablished || x.Peer != b.id.ID() {
			t.Errorf("target = %+v, want established with the second host", x)
		}
	})
}

// A host's join port responds, but its tunnel does not work. The host is dialled at the normal rate, and blocks no
// other join.
func TestJoinPortWithoutTunnel(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		a.found()
		b.join() // without targets
		w.net.SetGate(func(src, dst netip.Addr) bool { return !src.Is6() || src == dst })

		a.knows(b)
		served := func() uint64 { return b.mesh.Counters()["joins_served"] }
		w.within(10*time.Second, "a join without a tunnel", func() bool { return served() > 0 })
		advance(time.Second)
		if now, waiting := a.mesh.syncer.schedule.countTurns(); now+waiting > 0 {
			t.Error("a join that is waiting for its tunnel holds a sync slot")
		}

		before := served()
		advance(time.Minute)
		if served()-before < 10 {
			t.Errorf("%d joins in a minute", served()-before)
		}

		w.net.SetGate(w.gate)
		w.within(redialInterval+2*time.Second, "one mesh", func() bool { return oneMesh(a, b) })
	})
}

// A member's gossip port accepts connections but never responds, as with a stopped process. That delays neither
// other joins nor the router's shutdown.
func TestUnresponsiveGossipPort(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, silent := w.box("host1"), w.box("silent")
		a.found()
		w.mu.Lock()
		silent.device = true
		w.mu.Unlock()
		a.tunnelTo(silent.id.ID())
		silent.tunnelTo(a.id.ID())
		ln, err := silent.host.Listen(t.Context(), netip.AddrPortFrom(silent.control(), DefaultGossipPort))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = ln.Close() })
		w.within(5*time.Second, "gossip", func() bool { return a.mesh.gossip.list.Load() != nil })

		ctx, cancel := context.WithTimeout(t.Context(), tunnelTryTimeout)
		defer cancel()
		start := time.Now()
		if err := a.mesh.gossip.join(ctx, silent.id.ID()); err == nil || time.Since(start) > tunnelTryTimeout+100*time.Millisecond {
			t.Errorf("an attempt limited to %v returned after %v: %v", tunnelTryTimeout, time.Since(start), err)
		}

		over := make(chan error, 1)
		go func() { over <- a.mesh.gossip.join(t.Context(), silent.id.ID()) }()
		advance(time.Second)
		start = time.Now()
		a.quit()
		if err := <-over; err == nil || time.Since(start) > time.Second {
			t.Errorf("an attempt returned %v after the shutdown: %v", time.Since(start), err)
		}
	})
}

func TestSelfAsTarget(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a := w.box("host1")
		a.found(func(o *Options) { o.Targets = []string{a.target()} })
		w.within(2*time.Second, "itself", func() bool { return a.mesh.Targets()[0].State == TargetSelf })
		if s := a.mesh.State(); len(s.Notices) != 0 || len(s.Hosts) != 1 || a.mesh.Targets()[0].Err != "" {
			t.Errorf("state = %+v, want one host, and no notice or target error", s)
		}
	})
}

func TestWrongSecretIsReportedOnBothSides(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.boxAs("host2", newIdentity(t), secret.New())
		a.found()

		b.join(a)
		w.within(2*time.Second, "refused on both sides", func() bool {
			return b.mesh.Targets()[0].Reason == WrongSecret && a.mesh.Counters()["join_refused_wrong_secret"] > 0
		})
		if got := b.mesh.Targets()[0].Err; got != "handshake: wrong secret" {
			t.Errorf("the joining host reports %q", got)
		}
		for _, x := range w.boxes {
			n := noticeTexts(x.mesh.State())
			if len(n) != 1 || !strings.Contains(n[0], "wrong secret") {
				t.Errorf("%s: notices = %q, want one about the wrong secret", x.name, n)
			}
			if len(x.mesh.State().Hosts) != 1 {
				t.Errorf("%s admitted the other host", x.name)
			}
		}
	})
}

func TestOtherRangeRefused(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		a.found()

		b.launch(func(o *Options) {
			o.Targets = []string{a.target()}
			o.Accept = func(f Genesis) error { return fmt.Errorf("10.40.0.0/16 is wanted, not %v", f.Range) }
		})
		w.within(2*time.Second, "refused on both sides", func() bool {
			return b.mesh.Targets()[0].Reason == OtherRange && a.mesh.Counters()["join_refused_other_range"] > 0
		})
		for _, x := range w.boxes {
			n := noticeTexts(x.mesh.State())
			if len(n) != 1 || !strings.Contains(n[0], "10.40.0.0/16") || !strings.Contains(n[0], "10.32.0.0/12") {
				t.Errorf("%s: notices = %q, want one that names both ranges", x.name, n)
			}
			if len(x.mesh.State().Hosts) != 1 {
				t.Errorf("%s admitted the other host", x.name)
			}
		}
	})
}

func TestSeparateMeshesDoNotMerge(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		c, d := w.box("host3"), w.box("host4")
		a.found()
		b.join(a)

		c.found(func(o *Options) { o.Targets = []string{b.target()} })
		d.join(c)
		w.within(5*time.Second, "refused on both sides", func() bool {
			return c.mesh.Targets()[0].Reason == OtherMesh && b.mesh.Counters()["join_refused_other_mesh"] > 0
		})
		w.within(5*time.Second, "two meshes", func() bool { return oneMesh(a, b) && oneMesh(c, d) })
		for _, x := range []*box{b, c} {
			n := strings.Join(noticeTexts(x.mesh.State()), "\n")
			for _, want := range []string{a.id.ID().String() + "(host1)", c.id.ID().String() + "(host3)", "weft reset"} {
				if !strings.Contains(n, want) {
					t.Errorf("%s: %q lacks %q", x.name, n, want)
				}
			}
		}
		if !strings.Contains(c.mesh.Targets()[0].Err, "weft reset") {
			t.Errorf("the target's error is %q, want it to suggest weft reset", c.mesh.Targets()[0].Err)
		}
	})
}

// A host's address changes during a sync. Both sides immediately start another sync instead of waiting for the
// first to time out.
func TestAddressChangeDuringSync(t *testing.T) {
	for _, who := range []string{"the client", "the server", "the server, which opens an epoch"} {
		// lower means that the client has the lower ID.
		for _, lower := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s, lower %v", who, lower), func(t *testing.T) {
				bubble(t, func(t *testing.T, w *world) {
					bs := w.meet(2)
					a, b := bs[0], bs[1]
					if (b.id.ID().Compare(a.id.ID()) < 0) != lower {
						a, b = b, a
					}
					w.net.SetDefault(simnet.Link{Delay: 20 * time.Millisecond})

					b.kill()
					b.join(a)
					w.within(5*time.Second, "a sync", func() bool {
						return b.mesh.syncer.schedule.isSyncing(a.id.ID()) && a.mesh.syncer.schedule.isSyncing(b.id.ID())
					})

					mover := a
					if who == "the client" {
						mover = b
					}
					old := mover.addr
					mover.host.RemoveAddr(old)
					w.mu.Lock()
					mover.addr = netip.MustParseAddr("192.168.48.99")
					w.mu.Unlock()
					mover.host.AddAddr(mover.addr)
					// The new epoch puts the new address into the record, whichever code reads it first.
					if strings.Contains(who, "epoch") {
						wait.Signal(mover.mesh.logs.epochRequests)
						synctest.Wait()
					}
					mover.mesh.Refresh()

					mover.append("moved")
					if _, err := mover.mesh.writer.appendEntries(ownWrite{drafts: []oplog.Draft{{Kind: oplog.KindName, Payload: []byte("told to nobody")}}}); err != nil {
						t.Fatal(err)
					}
					other := a
					if mover == a {
						other = b
					}
					w.within(linkTimeout/2, "the same logs", func() bool { return len(other.names(mover)) == 2 && oneMesh(a, b) })
				})
			})
		}
	}
}

// A member opens many sessions, each posing as a new instance of a host whose record lists fake addresses. The
// resulting clone checks dial those addresses only at a limited rate.
func TestCloneChecksAreRateLimited(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(2)
		a, r := bs[0], newRogue(t, w, bs[0])
		id := newIdentity(t)
		at := netip.MustParseAddrPort("192.168.48.77:443")
		a.addRecord(id, 1, at)

		tries := uint64(0)
		for range 100 {
			m, err := New(Options{
				Identity:  id,
				Secret:    w.secret,
				Store:     newDisk(),
				Tunnel:    r.box,
				Network:   r.host,
				Endpoints: func() []netip.AddrPort { return []netip.AddrPort{at} },
				Log:       w.log,
			})
			if err != nil {
				t.Fatal(err)
			}
			if err := m.writer.openEpoch(); err != nil {
				t.Fatal(err)
			}
			go func() {
				if l, err := m.sessions.openLink(t.Context(), purposeJoin, a.id.ID(), netip.AddrPortFrom(a.addr, DefaultPort)); err == nil {
					l.close()
				}
			}()
			tries++
			advance(200 * time.Millisecond)
		}
		if held := a.mesh.Counters()["clone_check_held_back"]; held < tries/3 {
			t.Errorf("%d of %d clone checks were rate-limited", held, tries)
		}
	})
}
