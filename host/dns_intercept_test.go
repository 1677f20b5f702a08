package host

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/hold"
	"weft/internal/socketstore"
)

// serveWord answers each packet and each connection with a word, until its sockets are closed.
func serveWord(t *testing.T, word string, udp *net.UDPConn, tcp *net.TCPListener) {
	go func() {
		buf := make([]byte, 100)
		for {
			_, from, err := udp.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			udp.WriteToUDPAddrPort([]byte(word), from)
		}
	}()

	go func() {
		for {
			c, err := tcp.Accept()
			if err != nil {
				return
			}
			io.WriteString(c, word)
			c.Close()
		}
	}()
}

// fakeDockerResolver imitates Docker's resolver in the namespace, with the rules that Docker creates for it. It
// replies "engine" to everything until the test ends or the returned function is called.
func (s *space) fakeDockerResolver() (stop func()) {
	s.t.Helper()
	stop = func() {}
	s.in(func() {
		udp, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 11)})
		if err != nil {
			s.t.Error(err)
			return
		}
		tcp, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 11)})
		if err != nil {
			s.t.Error(err)
			return
		}
		stop = func() { udp.Close(); tcp.Close() }
		s.t.Cleanup(stop)

		serveWord(s.t, "engine", udp, tcp)
		u, t := udp.LocalAddr().(*net.UDPAddr).Port, tcp.Addr().(*net.TCPAddr).Port
		s.nft(fmt.Sprintf(`table ip nat {
	chain OUTPUT { type nat hook output priority -100
		ip daddr 127.0.0.11 tcp dport 53 dnat to 127.0.0.11:%d
		ip daddr 127.0.0.11 udp dport 53 dnat to 127.0.0.11:%d
	}
	chain POSTROUTING { type nat hook postrouting priority 100
		ip saddr 127.0.0.11 tcp sport %d snat to :53
		ip saddr 127.0.0.11 udp sport %d snat to :53
	}
}`, t, u, t, u))
	})
	return stop
}

// nft runs a script of nft(8).
func (s *space) nft(script string) { s.t.Helper(); s.run("nft", script) }

// who returns the name of the server that answers the container at 127.0.0.11:53.
func (s *space) who(network string) string {
	var got string
	s.in(func() { got = heard(net.Dial(network, "127.0.0.11:53")) })
	return got
}

func heard(c net.Conn, err error) string {
	if err != nil {
		return err.Error()
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(patience))
	if _, err := c.Write([]byte("who?")); err != nil {
		return err.Error()
	}

	buf := make([]byte, 100)
	n, err := c.Read(buf)
	if err != nil {
		return err.Error()
	}
	return string(buf[:n])
}

// intercept starts an interception that answers with a word.
func (s *space) intercept(word string, timeout time.Duration) *Interception {
	s.t.Helper()
	i, err := interceptDNS(slog.New(slog.DiscardHandler), s.path(), socketstore.New(nil), timeout)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { i.Close() })
	udp, tcp := i.Sockets()
	serveWord(s.t, word, udp, tcp)
	return i
}

// dial opens a socket in the namespace.
func (s *space) dial(network, to string, wait time.Duration) (c net.Conn, err error) {
	s.in(func() { c, err = net.DialTimeout(network, to, wait) })
	if err == nil {
		s.t.Cleanup(func() { c.Close() })
	}
	return c, err
}

// exchange sends a query on a socket that stays open.
func exchange(c net.Conn, wait time.Duration) (string, error) {
	c.SetDeadline(time.Now().Add(wait))
	if _, err := c.Write([]byte("who?")); err != nil {
		return "", err
	}
	buf := make([]byte, 100)
	n, err := c.Read(buf)
	return string(buf[:n]), err
}

// answeredBy checks which server answers new sockets, and a UDP socket that the client keeps open.
func (s *space) answeredBy(want string, kept net.Conn) {
	s.t.Helper()
	for _, network := range []string{"udp", "tcp"} {
		if got := s.who(network); got != want {
			s.t.Errorf("a new %s socket is answered by %q, want %q", network, got, want)
		}
	}
	if got, err := exchange(kept, patience); got != want {
		s.t.Errorf("the kept socket is answered by %q, want %q (%v)", got, want, err)
	}
}

// queriesGet checks that UDP and TCP queries end in an error: a timeout if they are dropped.
func (s *space) queriesGet(server string, dropped bool) {
	s.t.Helper()
	wait := patience
	if dropped {
		wait = moment
	}

	for _, network := range []string{"udp", "tcp"} {
		c, err := s.dial(network, server, wait)
		if err == nil {
			_, err = exchange(c, wait)
		}
		if (dropped && !os.IsTimeout(err)) || (!dropped && !errors.Is(err, unix.ECONNREFUSED)) {
			s.t.Errorf("%s query to %s: %v; should be dropped: %t", network, server, err, dropped)
		}
	}
}

// newResolverClient returns a namespace with Docker's resolver, and a socket that has already used it.
func newResolverClient(t *testing.T) (*space, net.Conn) {
	t.Helper()
	c := newSpace(t)
	c.fakeDockerResolver()
	kept, err := c.dial("udp", hold.DockerResolver.String(), patience)
	if err != nil {
		t.Fatal(err)
	}
	c.answeredBy("engine", kept)
	return c, kept
}

// A container's queries reach us, ours reach Docker's resolver, and nothing is left afterwards.
func TestInterceptDNS(t *testing.T) {
	c, kept := newResolverClient(t)
	before := c.run("nft", "list", "ruleset")

	for how, end := range map[string]func(*Interception) error{
		"closed":               (*Interception).Close,
		"removed after a stop": func(i *Interception) error { return errors.Join(i.Suspend(), RemoveInterception(c.path())) },
	} {
		c.nft("table ip weft-dns {}") // as an earlier release leaves it
		i := c.intercept("weft", hold.Timeout)
		c.answeredBy("weft", kept)
		for _, network := range []string{"udp", "tcp"} {
			if got := heard(i.Dial(t.Context(), network)); got != "engine" {
				t.Errorf("Dial over %s was answered by %q, want engine", network, got)
			}
		}

		if err := end(i); err != nil {
			t.Errorf("ending the interception by %s failed: %v", how, err)
		}
		c.answeredBy("engine", kept)
		if after := c.run("nft", "list", "ruleset"); after != before {
			t.Errorf("%s: the ruleset was not restored:\n%s", how, after)
		}
	}

	if err := RemoveInterception(c.path()); err != nil {
		t.Errorf("with nothing to remove: %v", err)
	}
}

// Between two routers queries are dropped, and the next router gets the retries, even through a
// stateful firewall in the container.
//
// It cannot run in parallel: a process that another test starts has a copy of the first router's listener between its
// fork and its exec, so that listener would accept a connection after it was closed.
func TestInterceptAcrossRestart(t *testing.T) {
	c, kept := newResolverClient(t)
	c.nft(`table ip firewall {
	chain input { type filter hook input priority 0; policy drop;
		ct state established,related accept
		ip daddr 127.0.0.11 ct state new accept
	}
}`)
	first := c.intercept("first", time.Hour)
	c.answeredBy("first", kept)

	if err := first.Suspend(); err != nil {
		t.Fatal(err)
	}
	connecting := make(chan string)
	go func() { connecting <- c.who("tcp") }()
	c.queriesGet(hold.DockerResolver.String(), true)
	if got, err := exchange(kept, moment); !os.IsTimeout(err) {
		t.Errorf("between routers the kept socket gets %q, %v", got, err)
	}

	c.intercept("second", time.Hour)
	c.answeredBy("second", kept)
	if got := <-connecting; got != "second" {
		t.Errorf("a connection that was started between routers gets %q", got)
	}
}

// Without a router the lease expires and Docker's resolver answers, until a router is back.
func TestInterceptExpires(t *testing.T) {
	c, kept := newResolverClient(t)
	first := c.intercept("first", time.Hour)
	c.answeredBy("first", kept)
	first.Suspend()
	c.intercept("first", moment).Suspend()
	awaitAnswer(t, kept, "engine")
	c.answeredBy("engine", kept)
	c.intercept("second", hold.Timeout)
	c.answeredBy("second", kept)
}

// A running router renews a lease that has expired, and restores rules that were deleted.
func TestInterceptRenews(t *testing.T) {
	t.Parallel()
	c, kept := newResolverClient(t)
	c.intercept("weft", hold.Timeout)
	for _, damage := range []string{"flush set ip weft-resolver lease", "delete table ip weft-resolver"} {
		c.nft(damage)
		awaitAnswer(t, kept, "weft")
	}
}

func awaitAnswer(t *testing.T, c net.Conn, want string) {
	t.Helper()
	for deadline := time.Now().Add(patience); ; time.Sleep(10 * time.Millisecond) {
		got, err := exchange(c, moment)
		if got == want {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("answered by %q, want %q (%v)", got, want, err)
		}
	}
}

// The rules for a kernel without conntrack zones redirect new flows.
func TestInterceptWithoutZones(t *testing.T) {
	c, _ := newResolverClient(t)
	i := c.intercept("weft", hold.Timeout)
	err := i.lease.End(true)
	if err != nil {
		t.Fatal(err)
	}

	redirect := hold.Redirect{Log: slog.New(slog.DiscardHandler), UDP: i.sockets.UDP[0], TCP: i.sockets.TCP, Timeout: hold.Timeout, NoZones: true}
	i.lease, err = redirect.Start(i.sandbox)
	if rules := c.run("nft", "list", "ruleset"); err != nil || strings.Contains(rules, "zone") {
		t.Fatalf("Start = %v, want nil and no zone in the rules:\n%s", err, rules)
	}
	for _, network := range []string{"udp", "tcp"} {
		if got := c.who(network); got != "weft" {
			t.Errorf("%s: the container hears %q", network, got)
		}
	}
}

// Queries to the host's DNS address are dropped between two routers, and refused after a stop.
//
//weft:stage other-nft
func TestHoldDNS(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	c := h.container("client", "10.32.0.1/12")
	server := h.c.DNS[0].String()
	c.queriesGet(server, false)

	h.in(func() {
		if err := errors.Join(h.h.HoldDNS(h.c.DNS), h.h.SuspendDNS()); err != nil {
			t.Error(err)
		}
	})
	h.apply()
	c.queriesGet(server, true)
	h.queriesGet(netip.AddrPortFrom(BridgeAddr, 54).String(), false)

	// Administrators save and restore the host's ruleset.
	h.nft("delete table ip weft-resolver\n" + h.run("nft", "list", "table", "ip", "weft-resolver"))

	h.in(func() {
		if err := New(slog.New(slog.DiscardHandler)).Stop(); err != nil {
			t.Error(err)
		}
	})
	c.queriesGet(server, false)
}

// A container is in mesh subnets, and on networks whose members Docker resolves by name.
func TestInterceptNetworks(t *testing.T) {
	h := newTestHost(t)
	c := newSpace(t)
	h.sh("ip link add docker_gwbridge type bridge; ip addr add 172.18.0.1/16 dev docker_gwbridge")
	var i *Interception
	h.in(func() {
		var err error
		if i, err = h.h.InterceptDNS(c.path(), socketstore.New(nil)); err != nil {
			t.Error(err)
		}
	})
	if i == nil {
		return
	}
	defer i.Close()

	for _, step := range []struct {
		do   string
		want []netip.Prefix // the others
	}{
		{"ip link add ethwe0 type bridge; ip link set ethwe0 up; ip addr add 10.32.8.1/24 dev ethwe0", nil},
		{"ip link add eth1 type bridge; ip link set eth1 up; ip addr add 172.18.0.5/16 dev eth1", nil},
		{"ip link add eth0 type bridge; ip link set eth0 up; ip addr add 172.20.0.3/16 dev eth0; ip addr add fd00:20::3/64 dev eth0",
			parsePrefixes("172.20.0.0/16", "fd00:20::/64")},
		{"ip link del eth0", nil},
	} {
		c.sh(step.do)
		h.in(func() {
			mesh, others, err := i.Networks()
			if err != nil || !slices.Equal(mesh, parsePrefixes("10.32.8.0/24")) || !slices.Equal(others, step.want) {
				t.Errorf("after %q: %v and %v, want %v (%v)", step.do, mesh, others, step.want, err)
			}
		})
	}
}

// Queries in flight outlive Close. They must not use the closed descriptors, nor see the host's interfaces.
func TestInterceptCloseDuringQueries(t *testing.T) {
	c := newSpace(t)
	i, err := New(slog.New(slog.DiscardHandler)).InterceptDNS(c.path(), socketstore.New(nil))
	if err != nil {
		t.Fatal(err)
	}
	calls := map[string]func() error{
		"Dial": func() error {
			conn, err := i.Dial(t.Context(), "udp")
			if err != nil {
				return err
			}
			return conn.Close()
		},
		"Networks": func() error {
			_, _, err := i.Networks()
			return err
		},
	}

	var queries sync.WaitGroup
	for name, call := range calls {
		queries.Go(func() {
			if err := call(); err != nil && !errors.Is(err, net.ErrClosed) {
				t.Errorf("%s during Close: %v, want success or net.ErrClosed", name, err)
			}
		})
	}
	if err := i.Close(); err != nil {
		t.Error(err)
	}
	queries.Wait()

	for name, call := range calls {
		if err := call(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("%s after Close: %v, want net.ErrClosed", name, err)
		}
	}
}

// Once interception has stopped, a namespace is destroyed with its container, and so are its veth pairs.
func TestInterceptDoesNotLeakNamespace(t *testing.T) {
	h, c := newSpace(t), newSpace(t)
	stopEngine := c.fakeDockerResolver()
	cable := &netlink.Veth{Name: "cable", PeerName: "eth0", PeerNamespace: netlink.NsFd(c.file.Fd())}
	h.in(func() {
		if err := netlink.LinkAdd(cable); err != nil {
			t.Error(err)
		}
	})

	i, err := New(slog.New(slog.DiscardHandler)).InterceptDNS(c.path(), socketstore.New(nil))
	if err != nil {
		t.Fatal(err)
	}
	if got := heard(i.Dial(t.Context(), "udp")); got != "engine" {
		t.Errorf("Dial was answered by %q, want engine", got)
	}
	if err := i.Close(); err != nil {
		t.Error(err)
	}

	stopEngine()
	c.file.Close()
	for deadline := time.Now().Add(patience); ; time.Sleep(time.Millisecond) {
		if _, err := h.try("ip", "link", "show", "cable"); err != nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatal("the namespace goes on")
		}
	}
}
