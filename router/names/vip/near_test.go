package vip

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"weft/dns"
)

// Host hN has the replica 10.32.0.N, and this host is h1.
func TestNearReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ms, silent = time.Millisecond, -1
		var mu sync.Mutex
		rtts := map[string]time.Duration{"h2": 600 * ms, "h3": 604 * ms, "h4": 620 * ms}
		f := newFixture(t)
		f.ping = func(_ context.Context, hosts []string) map[string]time.Duration {
			mu.Lock()
			defer mu.Unlock()
			out := map[string]time.Duration{}
			for _, h := range hosts {
				if rtts[h] > 0 {
					out[h] = rtts[h]
				}
			}
			return out
		}
		f.restart()
		f.ended = make(chan [2]func(_, _ netip.Addr) bool, 100)
		go func() { _ = f.Run(t.Context()) }()

		addr := func(n byte) netip.Addr { return netip.AddrFrom4([4]byte{10, 32, 0, n}) }
		start := func(n byte) {
			f.edit(func(e *dns.Edit) {
				for _, r := range records("api", addr(n).String()+"/12") {
					r.Host = fmt.Sprint("h", n)
					e.Add(r)
				}
			})
			synctest.Wait()
		}
		setRTT := func(host string, rtt, lasting time.Duration) {
			mu.Lock()
			rtts[host] = rtt
			mu.Unlock()
			time.Sleep(lasting)
			synctest.Wait()
		}
		expect := func(when string, backends []byte, standby ...byte) {
			t.Helper()
			f.mu.Lock()
			defer f.mu.Unlock()
			s, is := f.services[0], func(a netip.Addr, n byte) bool { return a == addr(n) }
			if !slices.EqualFunc(s.Backends, backends, is) || !slices.EqualFunc(s.Standby, standby, is) {
				t.Errorf("%s: backends %v, standby %v; want hosts %v and %v", when, s.Backends, s.Standby, backends, standby)
			}
		}

		for _, n := range []byte{2, 3, 4} {
			start(n)
		}
		expect("with one distant site", []byte{2, 3}, 4)

		setRTT("h2", time.Second, 2*measureInterval)
		expect("during a brief queue", []byte{2, 3}, 4)
		setRTT("h2", time.Second, time.Minute)
		expect("after a lasting rise", []byte{3}, 2, 4)

		setRTT("h4", 2*ms, 2*measureInterval)
		expect("after a fall", []byte{4}, 2, 3)

		setRTT("h4", silent, 2*measureInterval)
		expect("while the nearest host is silent", []byte{3}, 2, 4)

		setRTT("h4", 2*ms, 2*measureInterval)
		start(1)
		expect("with a local replica", []byte{1, 4}, 2, 3)

		virtual := f.services[0].Addr
		if len(f.ended) == 0 {
			t.Fatal("no flows were examined")
		}
		for len(f.ended) > 0 {
			judge := <-f.ended
			if judge[0](virtual, addr(2)) || judge[1](virtual, addr(2)) {
				t.Error("a change in latency ended the flows to a replica")
			}
		}

		f.edit(func(e *dns.Edit) {
			e.SetHost("h1", dns.HostState{RouterDown: true})
			e.SetHost("h4", dns.HostState{RouterDown: true})
		})
		expect("without a healthy replica nearby", []byte{3}, 2)
	})
}
