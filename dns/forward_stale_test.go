package dns

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	miekg "github.com/miekg/dns"
)

var elsewhere = netip.MustParseAddrPort("192.0.2.53:53")

// modelResolver returns a resolver with one upstream server, which answers by calling a function.
func modelResolver(refused func(netip.Addr) bool, exchange func(context.Context, netip.AddrPort, *miekg.Msg) (*miekg.Msg, error)) *resolver {
	z := &zoneForwarder{domain: ".", forwarder: newForwarder(5*time.Second, func() []netip.AddrPort { return []netip.AddrPort{elsewhere} })}
	z.exchange = exchange
	return newResolver([]*zoneForwarder{z}, refused, slog.New(slog.DiscardHandler))
}

// While upstream servers are silent, the first client waits for them, but almost all later ones get a stale answer
// immediately. The servers are still queried, and their first answer is used.
func TestStaleAnswersAreImmediateDuringOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dead atomic.Bool
		live := answering("203.0.113.1", 60)
		r := modelResolver(nil, func(ctx context.Context, _ netip.AddrPort, q *miekg.Msg) (*miekg.Msg, error) {
			if dead.Load() {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return live(q), nil
		})
		defer r.close()

		ask := func(n int) (ttl uint32, took time.Duration) {
			at := time.Now()
			m, err := r.resolve(t.Context(), question(fmt.Sprintf("n%d.example.com.", n), miekg.TypeA), querySource{})
			if err != nil || len(m.Answer) != 1 {
				t.Fatalf("query = %v, %v; want one answer", m, err)
			}
			return m.Answer[0].Header().Ttl, time.Since(at)
		}

		for n := range 10 {
			ask(n)
		}

		time.Sleep(time.Hour)
		dead.Store(true)
		for n := range 10 {
			want := staleDelaySilent
			if n == 0 {
				want = staleDelay
			}
			if ttl, took := ask(n); took != want || ttl != staleTTL {
				t.Errorf("name %d, first: TTL %d after %v, want %v", n, ttl, took, want)
			}
		}

		for range 600 {
			time.Sleep(200 * time.Millisecond)
			if ttl, took := ask(0); took != 0 || ttl != staleTTL {
				t.Fatalf("repeated query: TTL %d after %v, want the stale TTL immediately", ttl, took)
			}
		}

		// A name that is queried after more than failureRecheckTime waits briefly for upstream again.
		if _, took := ask(1); took != staleDelaySilent {
			t.Errorf("after two minutes, a query took %v, want %v", took, staleDelaySilent)
		}

		dead.Store(false)
		time.Sleep(6 * time.Second)
		// This query refreshes the entry for the next one.
		ask(0)
		synctest.Wait()
		if ttl, took := ask(0); ttl != 60 || took != 0 {
			t.Errorf("after the upstream servers recovered: TTL %d after %v, want 60 immediately", ttl, took)
		}

		// Upstream works again, so a slow answer is now waited for.
		time.Sleep(time.Hour)
		dead.Store(true)
		if ttl, took := ask(0); took != staleDelay || ttl != staleTTL {
			t.Errorf("after the upstream servers failed again: TTL %d after %v, want the stale TTL after %v",
				ttl, took, staleDelay)
		}
	})
}

// One slow name does not make other names stale, as long as those are still answered.
func TestOneSlowNameDoesNotMakeOthersStale(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := time.Duration(0)
		live := answering("203.0.113.1", 60)
		r := modelResolver(nil, func(ctx context.Context, _ netip.AddrPort, q *miekg.Msg) (*miekg.Msg, error) {
			wait := 500 * time.Millisecond
			if q.Question[0].Name == "slow.example.com." {
				wait = slow
			}
			select {
			case <-time.After(wait):
				return live(q), nil
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		})
		defer r.close()

		ask := func(name string) uint32 {
			m, err := r.resolve(t.Context(), question(name, miekg.TypeA), querySource{})
			if err != nil || len(m.Answer) != 1 {
				t.Fatalf("query = %v, %v; want one answer", m, err)
			}
			return m.Answer[0].Header().Ttl
		}

		ask("slow.example.com.")
		ask("a.example.com.")
		ask("b.example.com.")

		time.Sleep(time.Hour)
		slow = time.Hour
		done := make(chan uint32)
		go func() { done <- ask("slow.example.com.") }()
		if ttl := ask("a.example.com."); ttl != 60 {
			t.Errorf("TTL of a = %d, want a fresh 60", ttl)
		}
		if ttl := <-done; ttl != staleTTL {
			t.Errorf("TTL of the slow name = %d, want the stale TTL %d", ttl, staleTTL)
		}
		if ttl := ask("b.example.com."); ttl != 60 {
			t.Errorf("TTL of b after the slow query = %d, want a fresh 60", ttl)
		}
	})
}

// A rejected answer stays rejected, even if the cache has a stale answer that was accepted.
func TestRejectedAnswerIsNotReplacedByStaleOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ip := "203.0.113.1"
		r := modelResolver(func(a netip.Addr) bool { return a.IsPrivate() }, func(_ context.Context, _ netip.AddrPort, q *miekg.Msg) (*miekg.Msg, error) {
			return answering(ip, 60)(q), nil
		})
		defer r.close()

		q := question("www.example.com.", miekg.TypeA)
		if m, err := r.resolve(t.Context(), q, querySource{}); err != nil || len(m.Answer) != 1 {
			t.Fatalf("query for a public address = %v, %v; want one answer", m, err)
		}

		time.Sleep(time.Hour)
		ip = "10.0.0.1"
		for range 5 {
			if m, err := r.resolve(t.Context(), q, querySource{}); !errors.Is(err, errRebind) {
				t.Errorf("query after the address became private = %v, %v; want errRebind", m, err)
			}
			time.Sleep(time.Second)
		}
	})
}

// A newer upstream reply invalidates the cached one, even if it cannot be cached or served itself. The exception is a
// reply that says nothing about the name.
func TestNewerReplyInvalidatesCachedAnswer(t *testing.T) {
	rcode := func(code int) func(*miekg.Msg) *miekg.Msg {
		return func(q *miekg.Msg) *miekg.Msg { return new(miekg.Msg).SetRcode(q, code) }
	}
	for what, c := range map[string]struct {
		says func(*miekg.Msg) *miekg.Msg // nil means no reply
		ends bool
	}{
		"another address, not to be kept": {answering("203.0.113.2", 0), true},
		"no such name, without SOA":       {rcode(miekg.RcodeNameError), true},
		"no such type, without SOA":       {rcode(miekg.RcodeSuccess), true},
		"an address that is refused":      {answering("10.0.0.1", 60), true},
		"an error":                        {rcode(miekg.RcodeServerFailure), false},
		"a refusal":                       {rcode(miekg.RcodeRefused), false},
		"nothing":                         {nil, false},
		"a part": {func(q *miekg.Msg) *miekg.Msg {
			m := answering("203.0.113.2", 60)(q)
			m.Truncated = true
			return m
		}, false},
	} {
		for _, fresh := range []bool{false, true} {
			run := func(t *testing.T) {
				says := answering("203.0.113.1", 100)
				r := modelResolver(func(a netip.Addr) bool { return a.IsPrivate() }, func(ctx context.Context, _ netip.AddrPort, q *miekg.Msg) (*miekg.Msg, error) {
					if says == nil {
						<-ctx.Done()
						return nil, ctx.Err()
					}
					return says(q), nil
				})
				defer r.close()

				q := question("www.example.com.", miekg.TypeA)
				for range prefetchHits {
					if m, err := r.resolve(t.Context(), q, querySource{}); err != nil || len(m.Answer) != 1 {
						t.Fatalf("query = %v, %v; want one answer", m, err)
					}
				}

				says = c.says
				// A fresh entry is prefetched before it expires.
				if fresh {
					time.Sleep(95 * time.Second)
				} else {
					time.Sleep(time.Hour)
				}
				_, _ = r.resolve(t.Context(), q, querySource{})
				time.Sleep(time.Minute)
				synctest.Wait() // the upstream query has finished

				says = nil
				m, err := r.resolve(t.Context(), q, querySource{})
				if ends := err != nil; ends != c.ends {
					t.Errorf("query with a dead upstream server = %v, %v; want failure = %v", m, err, c.ends)
				}
			}
			t.Run(fmt.Sprintf("%s, asked before its end: %v", what, fresh), func(t *testing.T) { synctest.Test(t, run) })
		}
	}
}
