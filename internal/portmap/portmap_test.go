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

// box is a NAT gateway on which some ports are mapped to another host. It grants all other ports.
type box struct {
	sync.Mutex
	address string
	taken   []uint16
	until   map[string]time.Time // expiry of the open ports
	asked   int
	refuses error
	moves   bool // it grants the next port if the requested one is in use

	grants   time.Duration // 0: leaseTime
	noTCP    bool          // requests for TCP fail
	checks   int
	announce chan struct{}
}

func (b *box) speak(context.Context, Place, int) (protocol, netip.Addr, error) {
	b.Lock()
	defer b.Unlock()
	b.asked++
	if b.refuses != nil {
		return nil, netip.Addr{}, b.refuses
	}
	return b, netip.MustParseAddr(b.address), nil
}

func (b *box) open(_ context.Context, transport string, wanted uint16) (uint16, time.Duration, error) {
	b.Lock()
	defer b.Unlock()
	if b.noTCP && transport == "tcp" {
		return 0, 0, errors.New("out of resources")
	}
	for slices.Contains(b.taken, wanted) {
		if !b.moves {
			return 0, 0, errTaken
		}
		wanted++
	}
	lifetime := cmp.Or(b.grants, leaseTime)
	b.until[fmt.Sprint(transport, wanted)] = time.Now().Add(lifetime)
	return wanted, lifetime, nil
}

func (b *box) intact(_ context.Context, outside netip.AddrPort) bool {
	b.Lock()
	defer b.Unlock()
	b.checks++
	return b.refuses == nil && b.address == outside.Addr().String() && len(b.until) > 0
}

func (b *box) watch(ctx context.Context, announced func()) error {
	for {
		select {
		case <-b.announce:
			announced()
		case <-ctx.Done():
			return nil
		}
	}
}

func (b *box) close(_ context.Context, transport string, port uint16) error {
	b.Lock()
	defer b.Unlock()
	delete(b.until, fmt.Sprint(transport, port))
	return nil
}

func (b *box) change(f func()) {
	b.Lock()
	defer b.Unlock()
	f()
}

// ports returns the ports that are currently open.
func (b *box) ports() string {
	b.Lock()
	defer b.Unlock()
	var out []string
	for p, end := range b.until {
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
func run(t *testing.T, boxes ...*box) *mapperTest {
	m := &mapperTest{at: home}
	m.Mapper = New(Options{Port: 6783, Place: func() Place { return m.at }, Changed: func() { m.changes++ }, Log: slog.New(slog.DiscardHandler)})
	m.speakers = nil
	for _, b := range boxes {
		b.until, b.announce = map[string]time.Time{}, make(chan struct{})
		m.speakers = append(m.speakers, b.speak)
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

func (m *mapperTest) check(t *testing.T, b *box, endpoint, ports string) {
	t.Helper()
	synctest.Wait()
	shown := ""
	if e := m.Endpoint(); e.IsValid() {
		shown = e.String()
	}
	if shown != endpoint || b.ports() != ports {
		t.Errorf("announced: %q, open: %q; want %q and %q", shown, b.ports(), endpoint, ports)
	}
}

func TestLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &box{address: "203.0.113.1"}
		m := run(t, b)
		const open = "tcp6783 udp6783"
		m.check(t, b, "203.0.113.1:6783", open)
		time.Sleep(24*time.Hour + time.Second)
		m.check(t, b, "203.0.113.1:6783", open)
		if m.changes != 1 {
			t.Errorf("%d changes were told", m.changes)
		}

		// A brief outage of the gateway does not withdraw the mapping, but a lasting one does.
		b.change(func() { b.refuses = errors.New("no answer") })
		time.Sleep(leaseTime/2 + time.Second)
		m.check(t, b, "203.0.113.1:6783", open)
		time.Sleep(leaseTime)
		m.check(t, b, "", "")
		b.change(func() { b.refuses, b.address = nil, "203.0.113.9" })
		time.Sleep(retryMax)
		m.check(t, b, "203.0.113.9:6783", open)

		m.Remove()
		time.Sleep(24 * time.Hour)
		if b.ports() != "" {
			t.Errorf("open after the end: %s", b.ports())
		}
	})
}

func TestPortsInUseAreSkipped(t *testing.T) {
	for _, moves := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			b := &box{address: "203.0.113.1", taken: []uint16{6783, 6784}, moves: moves}
			m := run(t, b)
			m.check(t, b, "203.0.113.1:6785", "tcp6785 udp6785")
			b.change(func() { b.taken = nil })
			time.Sleep(leaseTime)
			m.check(t, b, "203.0.113.1:6785", "tcp6785 udp6785")
		})
	}
}

// Most networks have no such gateway, or one that is behind another NAT, so it is queried rarely.
func TestUnusableGatewayIsRarelyQueried(t *testing.T) {
	for _, b := range []*box{{refuses: errors.New("refused")}, {address: "192.168.0.7"}, {address: "100.70.1.1"}, {address: "0.0.0.0"}, {address: "fe80::1"}} {
		synctest.Test(t, func(t *testing.T) {
			m := run(t, b)
			time.Sleep(24 * time.Hour)
			m.check(t, b, "", "")
			if b.asked > 20 || m.changes > 0 {
				t.Errorf("%+v was asked %d times in a day, %d changes were told", b, b.asked, m.changes)
			}
			before := b.asked
			m.Moved()
			synctest.Wait()
			if b.asked != before+1 {
				t.Error("a new network was not asked at once")
			}
		})
	}
}

func TestMappingIsDroppedOnAnotherNetwork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &box{address: "203.0.113.1"}
		m := run(t, b)
		asked := b.asked
		for _, at := range []Place{{}, {Host: netip.MustParseAddr("198.51.100.7"), Gateway: netip.MustParseAddr("198.51.100.1")}} {
			m.at = at
			m.Moved()
			synctest.Wait()
			if m.Endpoint().IsValid() || b.asked != asked {
				t.Errorf("at %v: announced %v, asked %d times", at, m.Endpoint(), b.asked-asked)
			}
		}
	})
}

func TestShortLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &box{address: "203.0.113.1", grants: 40 * time.Second}
		m := run(t, b)
		for range 100 {
			time.Sleep(7 * time.Second)
			m.check(t, b, "203.0.113.1:6783", "tcp6783 udp6783")
		}
		b.change(func() { b.refuses = errors.New("no answer") })
		time.Sleep(b.grants + leastPause)
		m.check(t, b, "", "")
	})
}

func TestGatewayChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const open = "tcp6783 udp6783"
		b := &box{address: "203.0.113.1"}
		m := run(t, b)
		b.change(func() { clear(b.until) }) // a restart
		time.Sleep(checkEvery)
		m.check(t, b, "203.0.113.1:6783", open)

		b.change(func() { b.address = "203.0.113.2" })
		b.announce <- struct{}{}
		time.Sleep(leastPause)
		m.check(t, b, "203.0.113.2:6783", open)

		asked, checks := b.asked, b.checks
		for end := time.Now().Add(10 * leastPause); time.Now().Before(end); {
			b.announce <- struct{}{}
		}
		synctest.Wait()
		if b.asked != asked || b.checks > checks+11 {
			t.Errorf("false announcements caused %d renewals and %d checks", b.asked-asked, b.checks-checks)
		}
	})
}

func TestRefusalFallsBackToNextProtocol(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := &box{address: "203.0.113.1", noTCP: true}, &box{address: "203.0.113.1"}
		m := run(t, first, second)
		m.check(t, second, "203.0.113.1:6783", "tcp6783 udp6783")
	})
}

func TestFailedTCP(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &box{address: "203.0.113.1", noTCP: true}
		m := run(t, b)
		m.check(t, b, "", "")
		b.change(func() { b.noTCP = false })
		time.Sleep(retryFirst)
		m.check(t, b, "203.0.113.1:6783", "tcp6783 udp6783")
		b.change(func() { b.noTCP = true })
		time.Sleep(leaseTime * 3 / 4) // a failed renewal leaves UDP open
		m.check(t, b, "203.0.113.1:6783", "tcp6783 udp6783")
	})
}
