package portmap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// fakeGateway is a NAT gateway on which some ports are mapped to another host. It grants all other ports.
type fakeGateway struct {
	sync.Mutex
	address  string
	taken    []uint16
	expiry   map[string]time.Time // expiry of the open ports
	requests int
	err      error
	remaps   bool // it grants the next port if the requested one is in use

	lease     time.Duration // 0: leaseTime
	noTCP     bool          // requests for TCP fail
	checks    int
	client    netip.Addr // to which it reports that ports are forwarded; invalid: it does not tell
	permanent bool       // it reports its mappings as permanent
	keeps     bool       // it refuses to delete mappings
	announce  chan struct{}
}

func (gw *fakeGateway) speak(context.Context, Place, int) (gatewayClient, netip.Addr, error) {
	gw.Lock()
	defer gw.Unlock()
	gw.requests++
	if gw.err != nil {
		return nil, netip.Addr{}, gw.err
	}
	return gw, netip.MustParseAddr(gw.address), nil
}

func (gw *fakeGateway) addMapping(_ context.Context, transport string, wanted uint16) (uint16, time.Duration, error) {
	gw.Lock()
	defer gw.Unlock()

	if gw.noTCP && transport == "tcp" {
		return 0, 0, errors.New("out of resources")
	}
	for slices.Contains(gw.taken, wanted) {
		if !gw.remaps {
			return 0, 0, errTaken
		}
		wanted++
	}

	lifetime := cmp.Or(gw.lease, leaseTime)
	gw.expiry[fmt.Sprint(transport, wanted)] = time.Now().Add(lifetime)
	return wanted, lifetime, nil
}

func (gw *fakeGateway) mappingIntact(_ context.Context, outside netip.AddrPort) bool {
	gw.Lock()
	defer gw.Unlock()
	gw.checks++
	return gw.err == nil && gw.address == outside.Addr().String() && len(gw.expiry) > 0
}

func (gw *fakeGateway) mappingTarget(context.Context, uint16) (netip.Addr, bool) {
	gw.Lock()
	defer gw.Unlock()
	return gw.client, gw.permanent
}

func (gw *fakeGateway) watchAnnouncements(ctx context.Context, announced func()) error {
	for {
		select {
		case <-gw.announce:
			announced()
		case <-ctx.Done():
			return nil
		}
	}
}

func (gw *fakeGateway) deleteMapping(_ context.Context, transport string, port uint16) error {
	gw.Lock()
	defer gw.Unlock()
	if gw.keeps {
		return errors.New("not authorized")
	}
	delete(gw.expiry, fmt.Sprint(transport, port))
	return nil
}

func (gw *fakeGateway) change(f func()) {
	gw.Lock()
	defer gw.Unlock()
	f()
}

// ports returns the ports that are currently open.
func (gw *fakeGateway) ports() string {
	gw.Lock()
	defer gw.Unlock()
	var out []string
	for p, end := range gw.expiry {
		if time.Now().Before(end) {
			out = append(out, p)
		}
	}
	slices.Sort(out)
	return strings.Join(out, " ")
}

var home = Place{Host: netip.MustParseAddr("192.168.1.5"), Gateway: netip.MustParseAddr("192.168.1.1")}

type mapperTest struct {
	*Mapper
	at      Place
	changes int
}

// run starts a Mapper in virtual time.
func run(t *testing.T, gateways ...*fakeGateway) *mapperTest {
	m := &mapperTest{at: home}
	m.Mapper = New(Options{Port: 6783, Place: func() Place { return m.at }, Changed: func() { m.changes++ }, Log: slog.New(slog.DiscardHandler)})
	m.protocols = nil
	for _, gw := range gateways {
		gw.expiry, gw.announce = map[string]time.Time{}, make(chan struct{})
		m.protocols = append(m.protocols, gw.speak)
	}

	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- m.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	synctest.Wait()
	return m
}

func (m *mapperTest) check(t *testing.T, gw *fakeGateway, endpoint, ports string) {
	t.Helper()
	synctest.Wait()
	announced := ""
	if e := m.Endpoint(); e.IsValid() {
		announced = e.String()
	}
	if announced != endpoint || gw.ports() != ports {
		t.Errorf("announced: %q, open: %q; want %q and %q", announced, gw.ports(), endpoint, ports)
	}
}

func TestLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gw := &fakeGateway{address: "203.0.113.1"}
		m := run(t, gw)
		const open = "tcp6783 udp6783"
		m.check(t, gw, "203.0.113.1:6783", open)

		time.Sleep(24*time.Hour + time.Second)
		m.check(t, gw, "203.0.113.1:6783", open)
		if m.changes != 1 {
			t.Errorf("Changed was called %d times, want 1", m.changes)
		}

		// A brief outage of the gateway does not withdraw the mapping, but a lasting one does.
		gw.change(func() { gw.err = errors.New("no answer") })
		time.Sleep(leaseTime/2 + time.Second)
		m.check(t, gw, "203.0.113.1:6783", open)
		time.Sleep(leaseTime)
		m.check(t, gw, "", "")

		gw.change(func() { gw.err, gw.address = nil, "203.0.113.9" })
		time.Sleep(retryMax)
		m.check(t, gw, "203.0.113.9:6783", open)

		m.Remove()
		time.Sleep(24 * time.Hour)
		if gw.ports() != "" {
			t.Errorf("ports still open after Remove: %s", gw.ports())
		}
	})
}

func TestPortsInUseAreSkipped(t *testing.T) {
	for _, remaps := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			gw := &fakeGateway{address: "203.0.113.1", taken: []uint16{6783, 6784}, remaps: remaps}
			m := run(t, gw)
			m.check(t, gw, "203.0.113.1:6785", "tcp6785 udp6785")
			gw.change(func() { gw.taken = nil })
			time.Sleep(leaseTime)
			m.check(t, gw, "203.0.113.1:6785", "tcp6785 udp6785")
		})
	}
}

// Most networks have no such gateway, or one that is behind another NAT, so it is queried rarely.
func TestUnusableGatewayIsRarelyQueried(t *testing.T) {
	for _, gw := range []*fakeGateway{{err: errors.New("refused")}, {address: "192.168.0.7"}, {address: "100.70.1.1"}, {address: "0.0.0.0"}, {address: "fe80::1"}} {
		synctest.Test(t, func(t *testing.T) {
			m := run(t, gw)
			time.Sleep(24 * time.Hour)
			m.check(t, gw, "", "")
			if gw.requests > 20 || m.changes > 0 {
				t.Errorf("%+v was queried %d times in a day, and Changed was called %d times", gw, gw.requests, m.changes)
			}

			before := gw.requests
			m.Moved()
			synctest.Wait()
			if gw.requests != before+1 {
				t.Error("the gateway of a new network was not queried immediately")
			}
		})
	}
}

func TestMappingIsDroppedOnAnotherNetwork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gw := &fakeGateway{address: "203.0.113.1"}
		m := run(t, gw)
		requests := gw.requests

		for _, at := range []Place{{}, {Host: netip.MustParseAddr("198.51.100.7"), Gateway: netip.MustParseAddr("198.51.100.1")}} {
			m.at = at
			m.Moved()
			synctest.Wait()
			if m.Endpoint().IsValid() || gw.requests != requests {
				t.Errorf("at %v: announced %v, queried %d times", at, m.Endpoint(), gw.requests-requests)
			}
		}
	})
}

// A DHCP client sets the address, which causes the call of Moved, before the default route.
func TestMappingFollowsLateGateway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gw := &fakeGateway{address: "203.0.113.1"}
		m := run(t, gw)
		m.at = Place{}
		m.Moved()
		time.Sleep(24 * time.Hour)

		m.Moved()
		synctest.Wait()
		m.requestMu.Lock()
		m.at = home
		m.requestMu.Unlock()
		time.Sleep(minPause)
		m.check(t, gw, "203.0.113.1:6783", "tcp6783 udp6783")
	})
}

func TestShortLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gw := &fakeGateway{address: "203.0.113.1", lease: 40 * time.Second}
		m := run(t, gw)
		for range 100 {
			time.Sleep(7 * time.Second)
			m.check(t, gw, "203.0.113.1:6783", "tcp6783 udp6783")
		}

		gw.change(func() { gw.err = errors.New("no answer") })
		time.Sleep(gw.lease + minPause)
		m.check(t, gw, "", "")
	})
}

func TestGatewayChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const open = "tcp6783 udp6783"
		gw := &fakeGateway{address: "203.0.113.1"}
		m := run(t, gw)

		// The gateway restarts.
		gw.change(func() { clear(gw.expiry) })
		time.Sleep(checkInterval)
		m.check(t, gw, "203.0.113.1:6783", open)

		gw.change(func() { gw.address = "203.0.113.2" })
		gw.announce <- struct{}{}
		time.Sleep(minPause)
		m.check(t, gw, "203.0.113.2:6783", open)

		requests, checks := gw.requests, gw.checks
		for end := time.Now().Add(10 * minPause); time.Now().Before(end); {
			gw.announce <- struct{}{}
		}
		synctest.Wait()
		if gw.requests != requests || gw.checks > checks+11 {
			t.Errorf("false announcements caused %d renewals and %d checks", gw.requests-requests, gw.checks-checks)
		}
	})
}

func TestRefusalFallsBackToNextProtocol(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := &fakeGateway{address: "203.0.113.1", noTCP: true}, &fakeGateway{address: "203.0.113.1"}
		m := run(t, first, second)
		m.check(t, second, "203.0.113.1:6783", "tcp6783 udp6783")
	})
}

func TestFailedTCP(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gw := &fakeGateway{address: "203.0.113.1", noTCP: true}
		m := run(t, gw)
		m.check(t, gw, "", "")

		gw.change(func() { gw.noTCP = false })
		time.Sleep(retryFirst)
		m.check(t, gw, "203.0.113.1:6783", "tcp6783 udp6783")

		gw.change(func() { gw.noTCP = true })
		// A failed renewal leaves UDP open.
		time.Sleep(leaseTime * 3 / 4)
		m.check(t, gw, "203.0.113.1:6783", "tcp6783 udp6783")
	})
}
