package dns

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	miekg "github.com/miekg/dns"
)

func TestOwnAddressesAreNotUpstreams(t *testing.T) {
	u := newModel(t)
	s := newServer(t, Options{Upstream: []netip.AddrPort{}})
	run(t, s)
	if err := s.SetListen([]netip.AddrPort{loopback, netip.MustParseAddrPort("127.0.0.5:0")}); err != nil {
		t.Fatal(err)
	}

	l := s.Listening()
	s.upstream.fixed = []netip.AddrPort{l[1], l[0], u.addr, netip.MustParseAddrPort("192.0.2.53:53")}
	if got, want := s.Upstream(), []string{u.addr.String(), "192.0.2.53"}; !slices.Equal(got, want) {
		t.Errorf("upstream %v, want %v", got, want)
	}
}

func TestResolvConf(t *testing.T) {
	conf := filepath.Join(t.TempDir(), "resolv.conf")
	systemd := filepath.Join(t.TempDir(), "resolv.conf")
	write := func(path, text string) {
		t.Helper()
		if err := os.WriteFile(path+".new", []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(path+".new", path); err != nil {
			t.Fatal(err)
		}
	}

	s := newServer(t, Options{ResolvConf: conf})
	s.upstream.systemdPath = systemd
	s.upstream.recheckInterval = 0
	expect := func(want ...string) {
		t.Helper()
		if got := s.Upstream(); !slices.Equal(got, want) {
			t.Errorf("upstream %v, want %v", got, want)
		}
	}

	expect() // no file
	write(conf, "# comment\nsearch example.com\nnameserver 192.0.2.1\nnameserver\t192.0.2.2 # second\nnameserver bad\nnameserver 192.0.2.1\n")
	expect("192.0.2.1", "192.0.2.2")

	write(conf, "nameserver 127.0.0.53\noptions edns0\n")
	expect("127.0.0.53") // an unknown stub resolver, whose upstream servers are not known
	write(systemd, "nameserver 2001:db8::1\nnameserver 192.0.2.3\n")
	expect("2001:db8::1", "192.0.2.3")
	write(systemd, "nameserver 192.0.2.4\n")
	expect("192.0.2.4")

	if err := os.Remove(conf); err != nil {
		t.Fatal(err)
	}
	expect("192.0.2.4") // being replaced

	write(conf, "search example.com\n")
	expect()
	write(conf, "nameserver 0.0.0.0\n")
	expect("127.0.0.1")
}

// The file is not read for every query.
func TestResolvConfIsReadAtMostOnceASecond(t *testing.T) {
	conf := filepath.Join(t.TempDir(), "resolv.conf")
	os.WriteFile(conf, []byte("nameserver 192.0.2.1\n"), 0o644)
	s := newServer(t, Options{ResolvConf: conf})
	s.upstream.recheckInterval = time.Hour
	for range 2 {
		if got := s.Upstream(); !slices.Equal(got, []string{"192.0.2.1"}) {
			t.Errorf("Upstream() = %v, want 192.0.2.1", got)
		}
		os.WriteFile(conf, []byte("nameserver 192.0.2.2\n"), 0o644)
	}
}

// When the servers in resolv.conf change, nothing from the old ones is served any more: neither cached answers nor
// replies that are still in flight.
func TestUpstreamChangeDiscardsOldAnswers(t *testing.T) {
	conf := filepath.Join(t.TempDir(), "resolv.conf")
	network := func(n int) {
		t.Helper()
		if err := os.WriteFile(conf, fmt.Appendf(nil, "nameserver 192.0.2.%d\n", n), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	network(1)
	s := newServer(t, Options{ResolvConf: conf})
	s.upstream.recheckInterval = 0
	old, release := make(chan struct{}, 1), make(chan struct{})
	s.resolver.forwarders[0].exchange = func(_ context.Context, server netip.AddrPort, q *miekg.Msg) (*miekg.Msg, error) {
		n := server.Addr().As4()[3]
		if n == 1 && q.Question[0].Name == "slow.example.com." {
			old <- struct{}{}
			<-release
		}
		return answering(fmt.Sprintf("203.0.113.%d", n), 3600)(q), nil
	}
	addr := listen(t, s)
	run(t, s)

	expect := func(name, want string) {
		t.Helper()
		if got := tell(ask(t, "udp", addr, question(name, miekg.TypeA))); got != "NOERROR "+name+" A "+want {
			t.Errorf("reply for %s = %s, want %s", name, got, want)
		}
	}

	expect("www.example.com.", "203.0.113.1")
	expect("www.example.com.", "203.0.113.1")

	var first sync.WaitGroup
	first.Go(func() { expect("slow.example.com.", "203.0.113.1") })
	<-old
	network(2)
	expect("www.example.com.", "203.0.113.2")
	expect("slow.example.com.", "203.0.113.2")

	close(release)
	first.Wait()
	expect("slow.example.com.", "203.0.113.2")

	network(3)
	expect("slow.example.com.", "203.0.113.3")
}

// A fallback server that was preferred on one network says nothing about the servers of the next.
func TestUpstreamChangeStartsAtFirstServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conf := filepath.Join(t.TempDir(), "resolv.conf")
		s := newServer(t, Options{ResolvConf: conf})
		defer s.resolver.close()
		s.upstream.recheckInterval = 0

		// Each server answers with its own address. The first of the old network is down, and that of the new one is
		// distant.
		forwarder := s.resolver.forwarders[0]
		forwarder.dial = func(context.Context, string, netip.AddrPort) (net.Conn, error) { return nil, net.ErrClosed }
		forwarder.exchange = func(ctx context.Context, server netip.AddrPort, q *miekg.Msg) (*miekg.Msg, error) {
			switch server.Addr().String() {
			case "10.0.1.1":
				return nil, net.ErrClosed
			case "10.0.2.1":
				time.Sleep(retryDelay / 5)
			}
			return answering(server.Addr().String(), 60)(q), nil
		}

		for _, network := range []struct{ servers, want string }{
			{"nameserver 10.0.1.1\nnameserver 10.0.1.2\n", "10.0.1.2"},
			{"nameserver 10.0.2.1\nnameserver 10.0.2.2\n", "10.0.2.1"},
		} {
			if err := os.WriteFile(conf, []byte(network.servers), 0o644); err != nil {
				t.Fatal(err)
			}
			reply, err := s.resolver.resolve(t.Context(), question("www.example.com.", miekg.TypeA), querySource{})
			if err != nil {
				t.Fatal(err)
			}
			if got := reply.Answer[0].(*miekg.A).A.String(); got != network.want {
				t.Errorf("the answer is from %s, want %s", got, network.want)
			}
		}
	})
}

func FuzzParseResolvConf(f *testing.F) {
	f.Add([]byte("nameserver 1.1.1.1\n; x\nnameserver fe80::1%eth0\nnameserver ::\n"))
	f.Add([]byte("nameserver\x00 1\nnameserver \r\n"))
	f.Fuzz(func(t *testing.T, raw []byte) {
		servers := parseResolvConf(raw)
		if len(servers) > bytes.Count(raw, []byte("nameserver")) {
			t.Errorf("parseResolvConf(%q) = %v, want at most one server per nameserver line", raw, servers)
		}
		for _, a := range servers {
			if !a.IsValid() || a.IsUnspecified() || a.IsMulticast() {
				t.Errorf("parseResolvConf(%q) returned %v, want only unicast addresses", raw, a)
			}
		}
	})
}
