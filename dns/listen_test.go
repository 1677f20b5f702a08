package dns

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	miekg "github.com/miekg/dns"
)

// The subtests are steps, each of which starts from the state that the earlier ones left.
func TestSetListenReplacesListeners(t *testing.T) {
	s := newServer(t, Options{})
	s.limits.firstQueryTimeout = time.Hour // the connection below is idle for a while
	run(t, s)

	one, two := netip.MustParseAddrPort("127.0.53.1:0"), netip.MustParseAddrPort("127.0.53.2:0")
	if err := s.SetListen([]netip.AddrPort{one, two, one}); err != nil {
		t.Fatal(err)
	}
	both := s.Listening()
	if len(both) != 2 {
		t.Fatalf("listeners = %+v, want 2", both)
	}
	if got, want := both[0].Addr(), one.Addr(); got != want {
		t.Fatalf("the first listener = %v, want %v", got, want)
	}
	if got, want := both[1].Addr(), two.Addr(); got != want {
		t.Fatalf("the second listener = %v, want %v", got, want)
	}

	// An open connection stays open, because listeners that are already bound are left alone.
	conn, err := miekg.DialTimeout("tcp", both[0].String(), 30*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	setListen := func(t *testing.T, addrs, want []netip.AddrPort) {
		t.Helper()
		if err := s.SetListen(addrs); err != nil {
			t.Fatalf("SetListen(%v): %v", addrs, err)
		}
		if got := s.Listening(); !slices.Equal(got, want) {
			t.Fatalf("listening on %v, want %v", got, want)
		}
	}
	t.Run("same addresses in another order", func(t *testing.T) {
		setListen(t, []netip.AddrPort{two, one}, both)
	})
	t.Run("second address removed", func(t *testing.T) {
		setListen(t, []netip.AddrPort{one}, both[:1])
	})
	t.Run("existing connection", func(t *testing.T) {
		conn.SetDeadline(time.Now().Add(30 * time.Second))
		if err := conn.WriteMsg(question("db.weft.local.", miekg.TypeA)); err != nil {
			t.Fatal(err)
		}
		reply, err := conn.ReadMsg()
		if err != nil {
			t.Fatalf("ReadMsg: %v", err)
		}
		if len(reply.Answer) != 1 {
			t.Errorf("answers = %+v, want one", reply.Answer)
		}
	})
	t.Run("removed port is free for UDP and TCP", func(t *testing.T) {
		setListen(t, []netip.AddrPort{one, both[1]}, both)
	})
	t.Run("no addresses", func(t *testing.T) {
		setListen(t, nil, nil)
	})
}

// A listener that is being removed may occupy the address of one that is being added.
func TestSetListenFromEphemeralToFixedPort(t *testing.T) {
	s := newServer(t, Options{})
	run(t, s)
	if err := s.SetListen([]netip.AddrPort{loopback}); err != nil {
		t.Fatal(err)
	}
	one := s.Listening()[0]

	if err := s.SetListen([]netip.AddrPort{one}); err != nil || !slices.Equal(s.Listening(), []netip.AddrPort{one}) {
		t.Fatalf("SetListen = %v, listening on %v; want %v", err, s.Listening(), one)
	}
	ask(t, "udp", one.String(), question("db.weft.local.", miekg.TypeA))
	ask(t, "tcp", one.String(), question("db.weft.local.", miekg.TypeA))
}

// A wildcard listener could send replies from a different address than the one that was queried.
func TestWildcardListenAddressIsRejected(t *testing.T) {
	s := newServer(t, Options{})
	for _, at := range []string{"0.0.0.0:0", "[::]:0", "[::ffff:0.0.0.0]:0"} {
		err := s.SetListen([]netip.AddrPort{netip.MustParseAddrPort(at)})
		if e, is := errors.AsType[*ListenError](err); !is || !e.Addr.Addr().IsUnspecified() || len(s.Listening()) != 0 {
			t.Errorf("SetListen(%s) = %v, listening on %v; want a ListenError and no listener", at, err, s.Listening())
		}
	}
}

func TestPortInUseIsReported(t *testing.T) {
	for _, network := range []string{"udp", "tcp"} {
		t.Run(network, func(t *testing.T) {
			var taken netip.AddrPort
			if network == "udp" {
				c, err := net.ListenPacket("udp4", "127.0.53.1:0")
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				taken = c.LocalAddr().(*net.UDPAddr).AddrPort()
			} else {
				l, err := net.Listen("tcp4", "127.0.53.1:0")
				if err != nil {
					t.Fatal(err)
				}
				defer l.Close()
				taken = l.Addr().(*net.TCPAddr).AddrPort()
			}
			s := newServer(t, Options{})
			run(t, s)

			other := netip.MustParseAddrPort("127.0.53.2:0")
			absent := netip.MustParseAddrPort("198.51.100.77:10053")
			err := s.SetListen([]netip.AddrPort{taken, absent, {}, other})
			if got := s.Listening(); len(got) != 1 || got[0].Addr() != other.Addr() {
				t.Errorf("listening on %v, want only %v", got, other.Addr())
			}
			var le *ListenError
			if !errors.As(err, &le) {
				t.Fatalf("SetListen = %v, want a ListenError", err)
			}
			if le.Addr != taken {
				t.Fatalf("Addr = %v, want %v", le.Addr, taken)
			}
			if le.Network != network {
				t.Fatalf("Network = %v, want %v", le.Network, network)
			}
			for _, want := range []error{syscall.EADDRINUSE, syscall.EADDRNOTAVAIL} {
				if !errors.Is(err, want) {
					t.Fatalf("SetListen = %v, want it to wrap %q", err, want)
				}
			}
			if !strings.Contains(le.Error(), taken.String()) || !strings.Contains(le.Hint(), "--dns-listen-address") || strings.Contains(le.Error(), "\n") {
				t.Errorf("error %q, hint %q; want one line with the address, and a hint with --dns-listen-address",
					le, le.Hint())
			}
			if runtime.GOOS == "linux" {
				comm, _ := os.ReadFile("/proc/self/comm")
				if !strings.HasPrefix(le.Holder, strings.TrimSpace(string(comm))+" (pid ") {
					t.Errorf("Holder = %q, want this process's name and PID", le.Holder)
				}
			}
			if n := strings.Count(err.Error(), "\n"); n != 2 {
				t.Errorf("SetListen returned %d errors, want 3: %v", n+1, err)
			}
			if !strings.Contains(err.Error(), "198.51.100.77:10053") {
				t.Errorf("error %v does not name the absent address", err)
			}
		})
	}
}

func TestListenBeforeRunAndAfter(t *testing.T) {
	s := newServer(t, Options{})
	addr := listen(t, s)
	c, err := miekg.DialTimeout("udp", addr, 30*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(30 * time.Second))
	if err := c.WriteMsg(question("db.weft.local.", miekg.TypeA)); err != nil {
		t.Fatal(err)
	}

	stop := run(t, s)
	if m, err := c.ReadMsg(); err != nil || len(m.Answer) != 1 {
		t.Errorf("a query sent before Run got %v, %v; want an answer", m, err)
	}

	stop()
	if len(s.Listening()) != 0 {
		t.Errorf("still listening on %v after Run returned", s.Listening())
	}
	if err := s.SetListen([]netip.AddrPort{loopback}); !errors.Is(err, net.ErrClosed) {
		t.Errorf("SetListen after Run = %v, want net.ErrClosed", err)
	}
	if err := s.Run(context.Background()); err == nil {
		t.Error("a second Run succeeded, want an error")
	}
}

// The next SetListen rebinds a socket that has failed.
func TestFailedSocketIsRebound(t *testing.T) {
	s := newServer(t, Options{})
	run(t, s)
	first := netip.MustParseAddrPort(listen(t, s))

	for _, lose := range []func(*socketGroup){func(b *socketGroup) { closeAll(b.UDP) }, func(b *socketGroup) { b.TCP.Close() }} {
		if err := s.SetListen([]netip.AddrPort{first}); err != nil {
			t.Fatal(err)
		}
		ask(t, "udp", first.String(), question("db.weft.local.", miekg.TypeA))
		ask(t, "tcp", first.String(), question("db.weft.local.", miekg.TypeA))

		s.mu.Lock()
		b := s.sockets[first]
		s.mu.Unlock()
		lose(b)
		await(t, "it is seen", b.failed.Load)
	}
}
