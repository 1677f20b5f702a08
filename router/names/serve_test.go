package names

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"

	"weft/dns"
	"weft/router/statefile/statedb"
)

// sandbox is a container's namespace whose sockets are on this host's loopback interface. As in the kernel, only
// one can be open at a time.
type sandbox struct {
	udp  *net.UDPConn
	tcp  *net.TCPListener
	held *atomic.Bool
}

func (s *sandbox) Sockets() (*net.UDPConn, *net.TCPListener)          { return s.udp, s.tcp }
func (s *sandbox) Networks() (mesh, others []netip.Prefix, err error) { return nil, nil, nil }
func (s *sandbox) Dial(context.Context, string) (net.Conn, error) {
	return nil, errors.New("no engine here")
}

func (s *sandbox) DialThroughExit(context.Context, string, netip.AddrPort) (net.Conn, error) {
	return nil, errors.New("no exit node here")
}

func (s *sandbox) Close() error {
	err := errors.Join(s.udp.Close(), s.tcp.Close())
	s.held.Store(false)
	return err
}

// A namespace is entered once, however many callers request it and in whatever order they release it. It is left when
// the last caller releases it, or at shutdown.
func TestServe(t *testing.T) {
	var held atomic.Bool
	var entered atomic.Int32
	last := make(chan *sandbox, 1000)
	db, err := statedb.Open(t.TempDir() + "/state.db")
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	nk, err := New(withIdleHooks(Options{
		Log:           slog.New(slog.NewTextHandler(t.Output(), nil)),
		File:          db,
		Domain:        "weft.local",
		Gateway:       gateway,
		DNS:           &dns.Options{Upstream: []netip.AddrPort{}, ClientAt: func(netip.Addr) *dns.Client { return nil }},
		LocalNetworks: func() ([]netip.Prefix, error) { return nil, nil },
		NetNSID: func(path string) (string, error) {
			if path == "gone" {
				return "", errors.New("no such namespace")
			}
			return "1:2", nil // for any path
		},
		Intercept: func(string) (dns.Interception, error) {
			if held.Swap(true) {
				return nil, errors.New("entered twice")
			}
			entered.Add(1)
			s := &sandbox{held: &held}
			var errs [2]error
			s.udp, errs[0] = net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
			s.tcp, errs[1] = net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
			last <- s
			return s, errors.Join(errs[:]...)
		},
	}))
	if err != nil {
		t.Fatal(err)
	}

	if _, err := nk.Serve("gone", "web"); err == nil {
		t.Error("a namespace that is gone was entered")
	}

	first, err := nk.Serve("/run/docker/netns/1", "web")
	if err != nil {
		t.Fatal(err)
	}
	second, err := nk.Serve("/proc/7/ns/net", "web")
	if err != nil {
		t.Fatal(err)
	}

	first()
	first()
	if !held.Load() {
		t.Error("it was left while it was in use")
	}
	second()
	if held.Load() || entered.Load() != 1 {
		t.Errorf("still held: %v; entered %d times", held.Load(), entered.Load())
	}

	var users sync.WaitGroup
	for range 50 {
		users.Go(func() {
			stop, err := nk.Serve("/proc/7/ns/net", "web")
			if err != nil {
				t.Error(err)
				return
			}
			stop()
		})
	}
	users.Wait()
	if held.Load() {
		t.Error("still held after all have left")
	}

	// A namespace that was lost is entered again.
	for len(last) > 0 {
		<-last
	}
	lost, err := nk.Serve("/proc/7/ns/net", "web")
	if err != nil {
		t.Fatal(err)
	}
	in := nk.interceptions.get("1:2")
	(<-last).udp.Close()
	<-in.done
	again, err := nk.Serve("/proc/7/ns/net", "web")
	if err != nil {
		t.Fatal(err)
	}
	lost()
	if !held.Load() {
		t.Error("who had the lost one has ended the new one")
	}

	// A router whose start has failed never calls Run.
	nk.CloseListeners()
	if held.Load() {
		t.Error("still held after the end")
	}
	again()
	if _, err := nk.Serve("/proc/7/ns/net", "web"); err == nil || held.Load() {
		t.Errorf("entered after the end (%v)", err)
	}
}
