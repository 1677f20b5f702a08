package mesh

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"weft/mesh/session"
	"weft/peer"
)

// cloudNetwork is the network of a host in its own VPC. It reaches the control addresses, and the public addresses
// in forwards. Everything else is lost.
type cloudNetwork struct {
	SocketFactory
	forwards map[netip.AddrPort]*box
}

func (n cloudNetwork) Dial(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
	if to.Addr().Is6() {
		return n.SocketFactory.Dial(ctx, to)
	}
	b := n.forwards[to]
	if b == nil {
		return n.SocketFactory.Dial(ctx, netip.MustParseAddrPort("192.0.2.254:1")) // no host has it
	}
	c, err := n.SocketFactory.Dial(ctx, netip.AddrPortFrom(b.addr, DefaultPort))
	if err != nil {
		return nil, err
	}
	return forwardedConn{c, to}, nil
}

type forwardedConn struct {
	net.Conn
	dialled netip.AddrPort
}

func (c forwardedConn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.dialled) }

// RTT is the measurement of the wrapped connection. Without it, a retransmitted SYN would count as a slow link.
func (c forwardedConn) RTT() time.Duration { return tcpRTT(c.Conn) }

// passThroughNetwork is the network of a backend that accepts a load balancer's address as a local one.
type passThroughNetwork struct {
	SocketFactory
	shared netip.AddrPort
}

func (n passThroughNetwork) Listen(ctx context.Context, at netip.AddrPort) (net.Listener, error) {
	ln, err := n.SocketFactory.Listen(ctx, at)
	return passThroughListener{ln, n.shared}, err
}

type passThroughListener struct {
	net.Listener
	shared netip.AddrPort
}

func (l passThroughListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil || session.AddrPortOf(c.LocalAddr()).Addr().Is6() {
		return c, err
	}
	return passThroughConn{c, l.shared}, nil
}

type passThroughConn struct {
	net.Conn
	shared netip.AddrPort
}

func (c passThroughConn) LocalAddr() net.Addr { return net.TCPAddrFromAddrPort(c.shared) }

// public returns the public address of a box, which it does not know.
func (b *box) public() netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{203, 0, 113, b.addr.As4()[3]}), DefaultPort)
}

// reaching returns a network in which b reaches the given hosts at their public addresses.
func (b *box) reaching(others ...*box) cloudNetwork {
	n := cloudNetwork{b.host, make(map[netip.AddrPort]*box)}
	for _, x := range others {
		n.forwards[x.public()] = x
	}
	return n
}

// listing launches a router whose command line lists the given addresses.
func (b *box) listing(n SocketFactory, list ...netip.AddrPort) {
	b.w.t.Helper()
	b.named(nil, func(o *Options) {
		o.Network = n
		for _, at := range list {
			o.Targets = append(o.Targets, at.String())
		}
		o.BootstrapPeers = o.Targets
	})
}

// meshes counts the meshes that the running boxes are in.
func meshes(bs ...*box) int {
	seen := make(map[Genesis]bool)
	for _, b := range bs {
		if f := b.mesh.State().Genesis; !f.IsZero() {
			seen[f] = true
		}
	}
	return len(seen)
}

// The first host cannot dial its own public address. It waits until both others are there, even across a restart after
// which they have no reason to dial it again.
func TestBootstrapBehindNATWithoutHairpin(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c := w.box("host1"), w.box("host2"), w.box("host3")
		list := []netip.AddrPort{a.public(), b.public(), c.public()}
		a.listing(a.reaching(b, c), list...)
		b.listing(b.reaching(a, c), list...)
		advance(30 * time.Second)
		if n := meshes(a, b); n != 0 {
			t.Fatalf("with one of the two others: %d meshes, want the first host to wait\n%s", n, w.dump())
		}
		progress := a.mesh.State().Bootstrap
		if !progress.SelfIsFirst {
			t.Fatalf("with one of the two others: Self = false, want true\n%s", w.dump())
		}
		if !progress.Forwarded {
			t.Fatalf("with one of the two others: Forwarded = false, want true\n%s", w.dump())
		}
		if progress.Soon() {
			t.Fatalf("with one of the two others: Soon() = true, want false\n%s", w.dump())
		}

		// Cut the path, so that the host can know its entry only from its disk.
		w.net.CutOneWay(b.host, a.host)
		a.kill()
		a.listing(a.reaching(b, c), list...)
		w.within(10*time.Second, "the restarted host knows its entry", func() bool { return a.mesh.State().Bootstrap.SelfIsFirst })

		w.net.Heal(a.host, b.host)
		c.listing(c.reaching(a, b), list...)
		w.within(30*time.Second, "one mesh", func() bool { _, same := genesis(a, b, c); return same && oneMesh(a, b, c) })

		// The entry stays the host's own through several further attempts.
		for range 70 {
			advance(2 * time.Second)
			if x := a.mesh.Targets()[0]; x.State != TargetSelf || x.Err != "" {
				t.Fatalf("the host's own entry is %+v", x)
			}
		}
	})
}

// A list whose only entry is presumed to be this host has nobody to confirm it.
func TestBootstrapBehindNATNeedsAnotherEntry(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		a.listing(a.reaching(), a.public())
		b.listing(b.reaching(a), a.public())
		advance(time.Minute)
		if !a.mesh.State().Bootstrap.SelfIsFirst || meshes(a, b) != 0 {
			t.Errorf("want the first host to know its entry, and to wait\n%s", w.dump())
		}
	})
}

// Two hosts share a public address, with a forwarded port each. Neither takes the other's entry for its own.
func TestBootstrapWithTwoHostsBehindOneNAT(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c, d := w.box("host1"), w.box("host2"), w.box("host3"), w.box("host4")
		second := netip.AddrPortFrom(a.public().Addr(), 6784)
		list := []netip.AddrPort{a.public(), second, c.public(), d.public()}
		b.listing(b.reaching(c, d), list...)
		a.listing(a.reaching(c, d), list...)
		for _, x := range []*box{c, d} {
			n := x.reaching(a, c, d)
			n.forwards[second] = b
			x.listing(n, list...)
		}

		w.within(time.Minute, "one mesh", func() bool { _, same := genesis(a, b, c, d); return same })
		if f, _ := genesis(a); f.Creator != a.id.ID() {
			t.Errorf("the mesh was created by %v, want the first host", f.Creator)
		}
		for x, own := range map[*box]netip.AddrPort{a: a.public(), b: second} {
			for _, target := range x.mesh.Targets() {
				if (target.State == TargetSelf) != (target.Resolved == own) {
					t.Errorf("%s is at %v, but has the target %+v", x.name, own, target)
				}
			}
		}
	})
}

// All hosts list "LB C D", and the load balancer has the backends A and B. They create a mesh only if C and D reach the
// same backend. In a partition, A with C and B with D would each look like two of three.
func TestBootstrapWithLoadBalancer(t *testing.T) {
	for _, tc := range []struct {
		split, hairpin, partition, passThrough bool
		meshes                                 int
	}{
		{meshes: 1},
		{hairpin: true, meshes: 1},
		{split: true},
		{split: true, hairpin: true},
		{split: true, partition: true},
		{split: true, hairpin: true, partition: true},
		{hairpin: true, passThrough: true, meshes: 1},
		{split: true, hairpin: true, passThrough: true, partition: true},
	} {
		t.Run(fmt.Sprintf("%+v", tc), func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				w.log = slog.New(slog.DiscardHandler)
				a, b, c, d := w.box("a"), w.box("b"), w.box("c"), w.box("d")
				balancer := netip.MustParseAddrPort("198.51.100.1:6783")
				backend := map[*box]*box{c: a, d: a}
				if tc.split {
					backend[d] = b
				}
				if tc.hairpin {
					backend[a], backend[b] = a, b
				}
				if tc.partition {
					w.cut([]*box{a, c}, []*box{b, d})
				}

				for _, x := range w.boxes {
					n := x.reaching(c, d)
					n.forwards[balancer] = backend[x]
					if tc.passThrough && (x == a || x == b) {
						n.SocketFactory = passThroughNetwork{x.host, balancer}
					}
					x.listing(n, balancer, c.public(), d.public())
				}
				advance(backoffMax + 10*time.Second)
				if n := meshes(a, b, c, d); n != tc.meshes {
					t.Errorf("%d meshes, want %d\n%s", n, tc.meshes, w.dump())
				}
				if tc.split && !(a.mesh.State().Bootstrap.SelfIsFirst && b.mesh.State().Bootstrap.SelfIsFirst) {
					t.Errorf("want both backends to take the first entry for their own\n%s", w.dump())
				}
			})
		})
	}
}

func TestWasDialled(t *testing.T) {
	at := netip.MustParseAddrPort
	v4, v6 := at("203.0.113.1:6783"), at("[2001:db8::1]:6783")
	m := &members{dialledAddrs: []dialledAddr{{at: v4}}}
	for name, tc := range map[string]struct {
		addrs []netip.AddrPort
		want  bool
	}{
		"not resolved":  {},
		"the address":   {[]netip.AddrPort{v4}, true},
		"dual-stack":    {[]netip.AddrPort{v6, v4}, true},
		"another port":  {[]netip.AddrPort{at("203.0.113.1:6784")}, false},
		"several hosts": {[]netip.AddrPort{at("203.0.113.2:6783"), v4}, false},
	} {
		if got := m.wasDialledLocked(tc.addrs); got != tc.want {
			t.Errorf("%s: %v, want %v", name, got, tc.want)
		}
	}
}

// hearing makes a router hear the tunnels of the given hosts at their public addresses.
func hearing(others ...*box) func(*Options) {
	heard := make(map[peer.ID]netip.Addr)
	for _, x := range others {
		heard[x.id.ID()] = x.public().Addr()
	}
	return func(o *Options) { o.ObservedAddrs = func() map[peer.ID]netip.Addr { return heard } }
}

func using(n SocketFactory) func(*Options) { return func(o *Options) { o.Network = n } }

func dialling(at ...netip.AddrPort) func(*Options) {
	return func(o *Options) {
		for _, a := range at {
			o.Targets = append(o.Targets, a.String())
		}
	}
}

// Both hosts reboot without targets. Only one accepts connections, at an address that no record has.
func TestLastHeardAddressSurvivesReboot(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		vm, home := w.box("vm"), w.box("home")
		vm.found(using(vm.reaching()), hearing(home))
		home.launch(using(home.reaching(vm)), hearing(vm), dialling(vm.public()))
		w.within(10*time.Second, "one mesh", func() bool { return oneMesh(vm, home) })
		advance(2 * time.Second)

		for _, x := range w.boxes {
			x.crash()
			x.bare()
		}

		home.host.Up()
		home.launch(using(home.reaching(vm)))
		advance(time.Minute)
		vm.host.Up()
		vm.launch(using(vm.reaching()))
		w.within(2*redialInterval, "one mesh again", func() bool { return oneMesh(vm, home) })
	})
}

func TestPrivateAddressOfDeadHostIsWithheld(t *testing.T) {
	for name, tc := range map[string]struct{ heardPublicly, defaultRoute, withheld bool }{
		"behind the default route":        {heardPublicly: true, defaultRoute: true, withheld: true},
		"with a route of its own":         {heardPublicly: true},
		"last heard at a private address": {defaultRoute: true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				first, b := w.box("host1"), w.box("host2")
				private := netip.AddrPortFrom(first.addr, DefaultPort)
				dials := countDials(b.reaching(first))
				first.found(using(first.reaching()))
				// Both addresses are targets, as if they came from a token.
				b.launch(using(dials), dialling(first.public(), private), hearing(first), func(o *Options) {
					o.ViaDefaultRoute = func(netip.Addr) bool { return tc.defaultRoute }
					if !tc.heardPublicly {
						o.ObservedAddrs = func() map[peer.ID]netip.Addr { return map[peer.ID]netip.Addr{first.id.ID(): first.addr} }
					}
				})
				w.within(10*time.Second, "one mesh", func() bool { return oneMesh(first, b) })
				withheld := func() bool {
					h, _ := b.mesh.State().Host(first.id.ID())
					return slices.Contains(h.Withheld, private)
				}

				first.crash()
				w.within(goneWithin, "failure detection", func() bool { return b.sees(first) == Failed })
				advance(30 * time.Second)
				before := dials.of(first.addr)
				isWithheld := withheld()
				advance(11 * time.Minute)
				n := dials.of(first.addr) - before
				if isWithheld != tc.withheld || (n == 2) != tc.withheld || n < 2 {
					t.Errorf("withheld: %v, with %d dials in 11 minutes; want withheld: %v", isWithheld, n, tc.withheld)
				}

				b.mesh.AddressesChanged()
				w.within(withholdAfter, "a dial after a move", func() bool { return dials.of(first.addr) > before+n && !withheld() })
				advance(time.Minute)
				if withheld() != tc.withheld {
					t.Errorf("a minute after the move, withheld: %v, want %v", withheld(), tc.withheld)
				}

				n = dials.of(first.addr) - before
				if err := b.mesh.AddTargets([]string{private.String()}, false); err != nil {
					t.Fatal(err)
				}
				w.within(dialTimeout+redialTick, "the operator's dial", func() bool { return dials.of(first.addr) > before+n })

				first.host.Up()
				first.launch(using(first.reaching()))
				w.within(2*redialInterval, "the returning host", func() bool { return oneMesh(first, b) && !withheld() })
			})
		})
	}
}

// A reinstalled host lists only itself, and is reachable only at an address that no record has. Its peer has long
// stopped dialling the private one.
func TestReinstalledHostBehindNATFindsItsMesh(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		old, b := w.box("host1"), w.box("host2")
		old.found(using(old.reaching(b)), dialling(b.public()))
		b.launch(using(b.reaching(old)), hearing(old), func(o *Options) {
			o.ViaDefaultRoute = func(netip.Addr) bool { return true }
		})
		w.within(10*time.Second, "one mesh", func() bool { return oneMesh(old, b) })
		advance(2 * time.Second)

		old.crash()
		advance(2 * time.Minute)
		fresh := w.box("host1")
		fresh.host.RemoveAddr(fresh.addr)
		old.host.RemoveAddr(old.addr)
		fresh.addr = old.addr
		fresh.host.AddAddr(old.addr)
		fresh.named([]*box{fresh})
		w.within(soloCreatorWait, "the old mesh", func() bool { _, same := genesis(b, fresh); return same })
	})
}
