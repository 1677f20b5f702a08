package vip

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/fakecore"
	"weft/dns"
	"weft/host"
)

// fixture is a balancer with a fake kernel and state file.
type fixture struct {
	*Balancer
	t        *testing.T
	table    *dns.Table
	stored   map[string][]byte
	diskErr  error
	ping     func(context.Context, []string) map[string]time.Duration
	state    fakecore.State
	services []host.Service
	writes   int                                            // to the kernel
	ended    chan [2]func(virtual, backend netip.Addr) bool // the arguments of EndFlows
}

func (f *fixture) Load(string) (map[string][]byte, error) { return maps.Clone(f.stored), nil }

func (f *fixture) Apply(_ string, put map[string][]byte, del []string) error {
	if f.diskErr == nil {
		maps.Copy(f.stored, put)
		maps.DeleteFunc(f.stored, func(k string, _ []byte) bool { return slices.Contains(del, k) })
	}
	return f.diskErr
}

func (f *fixture) SetServices(ss []host.Service) error {
	f.services, f.writes = ss, f.writes+1
	for _, s := range ss {
		if f.stored[s.Addr.String()] == nil {
			f.t.Errorf("%v is used but not stored", s.Addr)
		}
	}
	if len(ss) != len(f.stored) {
		f.t.Errorf("%d addresses are stored, but the kernel has %d", len(f.stored), len(ss))
	}
	return nil
}

func (f *fixture) EndFlows(stale, gone func(virtual, backend netip.Addr) bool) error {
	f.ended <- [2]func(_, _ netip.Addr) bool{stale, gone}
	return nil
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{t: t, table: dns.NewTable("weft.local", nil, nil), stored: map[string][]byte{}}
	f.restart()
	return f
}

func (f *fixture) restart() {
	var err error
	f.Balancer, err = New(Options{
		Kernel: f,
		File:   f,
		Log:    slog.New(slog.DiscardHandler),
		Domain: "weft.local",
		Self:   "h1",
		Ping:   f.ping,
		State:  &f.state,
	})
	if err != nil {
		f.t.Fatal(err)
	}
	f.Update(f.table)
}

func (f *fixture) edit(change func(*dns.Edit)) {
	e := f.table.Edit()
	change(e)
	f.table = e.Done()
	f.Update(f.table)
}

func records(name, addr string) []dns.Record {
	p := netip.MustParsePrefix(addr)
	return []dns.Record{
		{Name: name + ".weft.local.", ContainerID: addr, Host: "h1", Addr: p.Addr(), PrefixLen: uint8(p.Bits())},
		{Name: name + ".weft.local.", ContainerID: addr, Host: "h1", Text: dns.BalanceMark},
	}
}

func (f *fixture) start(addr string, names ...string) {
	f.edit(func(e *dns.Edit) {
		for _, name := range names {
			for _, r := range records(name, addr) {
				e.Add(r)
			}
		}
	})
}

func (f *fixture) stop(addr, name string) {
	time.Sleep(time.Second) // of synctest's clock
	f.edit(func(e *dns.Edit) {
		for _, r := range records(name, addr) {
			e.Remove(r)
		}
	})
}

func (f *fixture) address(name string) netip.Addr {
	for _, v := range f.Report() {
		if v.Name == name {
			return v.Address
		}
	}
	return netip.Addr{}
}

func (f *fixture) expect(when, want string) {
	f.t.Helper()
	var services []string
	for _, s := range f.services {
		services = append(services, fmt.Sprintf("{%v %v %v}", s.Addr, s.Backends, s.Others))
	}
	if got := fmt.Sprint(services); got != want {
		f.t.Errorf("%s, the kernel has %s, want %s", when, got, want)
	}
}

func (f *fixture) expectNotice(want string) {
	f.t.Helper()
	if got := f.Notices(); (want == "" && got != nil) || !strings.Contains(fmt.Sprint(got), want) {
		f.t.Errorf("notices: %v, want %q", got, want)
	}
}

func TestAddressOutlivesReplicasAndRouter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.start("10.33.1.1/24", "api")
		virtual := f.address("api").String()
		f.expect("at first", "[{"+virtual+" [10.33.1.1] []}]")

		writes := f.writes
		f.edit(func(e *dns.Edit) {
			e.Add(records("plain", "10.33.1.9/24")[0])
			e.SetHost("h1", dns.HostState{Rank: 3})
		})
		if f.writes != writes {
			t.Error("an unrelated change was written to the kernel")
		}

		f.edit(func(e *dns.Edit) { e.SetHost("h1", dns.HostState{Hidden: true}) })
		f.expect("after its host has failed", "[{"+virtual+" [] [10.33.1.1]}]")

		f.edit(func(e *dns.Edit) { e.SetHost("h1", dns.HostState{}) })
		f.stop("10.33.1.1/24", "api")
		f.restart()
		f.expect("without replicas", "[{"+virtual+" [] []}]")

		f.start("10.33.1.2/24", "api")
		f.expect("with a new replica", "[{"+virtual+" [10.33.1.2] []}]")
	})
}

func TestManyNamesKeepDistinctAddresses(t *testing.T) {
	f := newFixture(t)
	f.state.Networks.InUse = []netip.Prefix{netip.MustParsePrefix("10.32.0.0/12"), netip.MustParsePrefix("10.32.1.0/24")}
	var names []string
	for i := range 600 {
		names = append(names, fmt.Sprint("s", i))
	}
	f.start("10.32.0.1/12", names[300:]...)
	// These names would get other addresses if they came first.
	f.start("10.32.0.1/12", names[:300]...)
	before := f.Report()

	f.restart()
	if after := f.Report(); len(f.services) != len(names) || fmt.Sprint(after) != fmt.Sprint(before) {
		t.Errorf("%d addresses for %d names, or a restart has changed them", len(f.services), len(names))
	}
	for _, s := range f.services {
		if !host.VirtualSubnet(f.state.Networks.InUse[0]).Contains(s.Addr) || host.VirtualSubnet(f.state.Networks.InUse[1]).Contains(s.Addr) {
			t.Errorf("%v is routed from another subnet", s.Addr)
		}
	}
}

func TestLongestIdleAddressIsReusedWhenFull(t *testing.T) {
	for replica, notice := range map[string]string{
		"10.33.1.1/30": "d has no virtual IP and resolves to its replicas: all virtual IPs of subnet 10.33.1.0/30",
		"10.33.1.1/24": "limit of 3 virtual IPs",
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t)
			f.leaseLimit = 3
			f.start(replica, "a", "b", "c")
			a := f.address("a")

			f.stop(replica, "b")
			f.stop(replica, "a")
			f.restart()
			f.leaseLimit = 3
			f.start(replica, "e")
			f.start(replica, "a")
			if f.address("a") != a || !f.address("e").IsValid() {
				t.Errorf("a had %v; now: %v", a, f.Report())
			}

			f.start(replica, "d")
			f.expectNotice(notice)

			f.stop(replica, "c")
			if !f.address("d").IsValid() {
				t.Errorf("d has no address, although c is gone: %v", f.Report())
			}
			f.expectNotice("")
		})
	}
}

func TestAddressIsNotUsedUntilStored(t *testing.T) {
	f := newFixture(t)
	f.diskErr = errors.New("no space left on device")
	f.start("10.33.1.1/24", "api")
	f.expect("with a full disk", "[]")
	f.expectNotice("no space left on device")

	f.diskErr = nil
	f.Update(f.table)
	f.expect("later", "[{"+f.address("api").String()+" [10.33.1.1] []}]")
	f.expectNotice("")
}

func TestFlowsLeaveFormerBackends(t *testing.T) {
	first := records("api", "10.33.1.1/24")[0]
	first.Host = "h2"
	unhealthy := first
	unhealthy.Down = true

	for name, test := range map[string]struct {
		change func(*dns.Edit)
		reset  bool
	}{
		"drains":         {func(e *dns.Edit) { e.Add(unhealthy) }, false},
		"router is down": {func(e *dns.Edit) { e.SetHost("h2", dns.HostState{RouterDown: true}) }, false},
		"loses the name": {func(e *dns.Edit) { e.Remove(first) }, true},
		"host fails":     {func(e *dns.Edit) { e.SetHost("h2", dns.HostState{Hidden: true}) }, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t)
			f.ended = make(chan [2]func(_, _ netip.Addr) bool)
			f.edit(func(e *dns.Edit) { e.Add(first) })
			f.start("10.33.1.2/24", "api")
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			go f.Run(ctx)
			synctest.Wait()

			f.edit(test.change)
			virtual := f.address("api")
			other := netip.MustParseAddr("10.33.1.2")
			// The first round began before the change.
			for _, due := range []bool{false, true} {
				ended := <-f.ended
				stale, gone := ended[0](virtual, first.Addr), ended[1](virtual, first.Addr)
				if stale != due || gone != (due && test.reset) {
					t.Errorf("%s, delay over: %t: stale %t, gone %t", name, due, stale, gone)
				}
				if ended[0](virtual, other) || ended[1](virtual, other) {
					t.Errorf("%s: the flows of the other replica end", name)
				}
			}
		})
	}
}

func TestRestartedRouterWaitsBeforeResettingHiddenHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.ended = make(chan [2]func(_, _ netip.Addr) bool)
		f.start("10.33.1.1/24", "api")
		f.edit(func(e *dns.Edit) { e.SetHost("h1", dns.HostState{Hidden: true}) })
		f.restart()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go f.Run(ctx)

		for _, over := range []bool{false, true} {
			gone := (<-f.ended)[1]
			if got := gone(f.address("api"), netip.MustParseAddr("10.33.1.1")); got != over {
				t.Errorf("grace period over: %t: reset %t", over, got)
			}
			if !gone(f.address("api"), netip.MustParseAddr("10.33.1.9")) {
				t.Errorf("grace period over: %t: a replica that has exited keeps its connections", over)
			}
		}
	})
}
