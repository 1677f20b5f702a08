package dns

import (
	"fmt"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	miekg "github.com/miekg/dns"
	"pgregory.net/rapid"
)

func TestCacheLifetime(t *testing.T) {
	const soa = "example.com. 900 IN SOA ns. root. 1 2 3 4 60"
	nx := reply("x.example.com.", soa)
	nx.Rcode = miekg.RcodeNameError
	bare := reply("x.example.com.")
	bare.Rcode = miekg.RcodeNameError
	cut := reply("x.", "x. 60 IN A 192.0.2.1")
	cut.Truncated = true
	fails := reply("x.", "x. 60 IN A 192.0.2.1")
	fails.Rcode = miekg.RcodeServerFailure

	for i, c := range []struct {
		m    *miekg.Msg
		want uint32
	}{
		{reply("x.", "x. 60 IN A 192.0.2.1", "x. 30 IN A 192.0.2.2"), 30},
		{reply("x.", "x. 20 IN CNAME y.", "y. 30 IN A 192.0.2.2"), 20},
		{reply("x.", "x. 0 IN A 192.0.2.1"), 0},
		{reply("x.", "x. 4000000 IN A 192.0.2.1"), maxPositiveTTL},
		{reply("x.", "x. 4294967295 IN A 192.0.2.1"), 0},
		{reply("x.example.com.", soa), 60},
		{reply("x.example.com.", "x.example.com. 20 IN CNAME y.example.com.", soa), 20},
		{nx, 60}, {bare, 0}, {reply("x."), 0}, {cut, 0}, {fails, 0},
	} {
		if got, ok := cacheTTL(c.m); ok != (c.want > 0) || (ok && got != c.want) {
			t.Errorf("case %d: cache lifetime = %d, %v; want %d", i, got, ok, c.want)
		}
	}
}

// The cache returns the most recently stored reply that has not expired, with TTLs that count down. It
// never exceeds its capacity.
func TestCache(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		type put struct {
			at  time.Time
			ttl uint32
			ip  string
		}
		c := newCache[cacheKey](maxStale)
		model := map[string]put{}
		now := time.Unix(1e9, 0)

		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			now = now.Add(time.Duration(rapid.IntRange(0, 50).Draw(t, "seconds")) * time.Second)
			name := rapid.SampledFrom([]string{"a.", "b.", "c."}).Draw(t, "name")
			k := cacheKeyOf(question(name, miekg.TypeA))
			if rapid.Bool().Draw(t, "put") {
				p := put{now, rapid.Uint32Range(1, 100).Draw(t, "ttl"), fmt.Sprintf("192.0.2.%d", rapid.IntRange(1, 200).Draw(t, "ip"))}
				c.put(k, newCacheEntry(reply(name, fmt.Sprintf("%s %d IN A %s", name, p.ttl, p.ip)), now))
				model[name] = p
				continue
			}

			m, fresh, _ := c.get(k, now)
			p, has := model[name]
			if (m != nil) != has {
				t.Fatalf("%s: cached reply = %v, want cached = %v", name, m, has)
			}
			if !has {
				continue
			}
			left := p.at.Add(time.Duration(p.ttl) * time.Second).Sub(now)
			want := uint32(staleTTL)
			if left > 0 {
				want = uint32(left / time.Second)
			}
			if fresh != (left > 0) || m.Answer[0].Header().Ttl != want || m.Answer[0].(*miekg.A).A.String() != p.ip {
				t.Fatalf("cached reply = %v, fresh %v; want %s for %d s", m, fresh, p.ip, want)
			}
		}
	})

	// The TTL of a negative answer is the lower of the SOA's TTL and minimum, less the answer's age.
	c := newCache[cacheKey](maxStale)
	now := time.Unix(1e9, 0)
	for name, soa := range map[string]string{"low.": "3600 IN SOA ns. root. 1 2 3 4 300", "high.": "300 IN SOA ns. root. 1 2 3 4 3600"} {
		m := reply(name, ". "+soa)
		m.Rcode = miekg.RcodeNameError
		k := cacheKeyOf(question(name, miekg.TypeA))
		c.put(k, newCacheEntry(m, now))
		m, fresh, _ := c.get(k, now.Add(299*time.Second))
		if _, still, _ := c.get(k, now.Add(300*time.Second)); !fresh || still || m.Ns[0].Header().Ttl != 1 {
			t.Errorf("fresh = %v after 299 s and %v after 300 s, reply %v; want true, false and the TTL 1",
				fresh, still, m)
		}
	}

	c = newCache[cacheKey](maxStale)
	for i := range maxCached + 100 {
		name := fmt.Sprintf("n%d.", i)
		c.put(cacheKeyOf(question(name, miekg.TypeA)), newCacheEntry(reply(name, name+" 60 IN A 192.0.2.1"), time.Now()))
		// This name is used frequently, so it is not evicted.
		c.get(cacheKeyOf(question("n0.", miekg.TypeA)), time.Now())
	}
	if c.entries.Len() > maxCached || c.bytes > maxCachedBytes {
		t.Errorf("the cache has %d entries and %d bytes, want at most %d and %d",
			c.entries.Len(), c.bytes, maxCached, maxCachedBytes)
	}
	if !c.entries.Contains(cacheKeyOf(question("n0.", miekg.TypeA))) || c.entries.Contains(cacheKeyOf(question("n1.", miekg.TypeA))) {
		t.Error("the cache did not evict the least recently used entry")
	}
	if m, _, _ := c.get(cacheKeyOf(question("n0.", miekg.TypeA)), time.Now().Add(maxStale+2*time.Minute)); m != nil {
		t.Error("the cache entry never expired")
	}

	c.clear()
	if m, _, _ := c.get(cacheKeyOf(question("n0.", miekg.TypeA)), time.Now()); m != nil || c.bytes != 0 {
		t.Error("the entry is still cached after the cache was cleared")
	}
}

// kept returns the replies in a cache.
func kept(c *cache[cacheKey]) (es []*cacheEntry) {
	for _, k := range c.entries.Keys() {
		e, _ := c.entries.Peek(k)
		es = append(es, e)
	}
	return es
}

func TestCachedAnswers(t *testing.T) {
	var dead atomic.Bool
	live := answering("203.0.113.1", 60)
	up, asked := scripted(t, func(q *miekg.Msg) *miekg.Msg {
		if dead.Load() {
			return nil
		}
		return live(q)
	})
	s, addr := start(t, Options{Upstream: []netip.AddrPort{up}, FallbackTimeout: 300 * time.Millisecond})

	for _, name := range []string{"www.example.com.", "WWW.example.com.", "www.EXAMPLE.com."} {
		if got := tell(ask(t, "udp", addr, question(name, miekg.TypeA))); got != "NOERROR "+name+" A 203.0.113.1" {
			t.Errorf("got %s, want NOERROR %s A 203.0.113.1", got, name)
		}
	}
	if n := asked.Load(); n != 1 {
		t.Errorf("sent %d upstream queries for one name, want 1", n)
	}

	// The entry has expired and upstream is silent, so the stale answer is served. Once upstream is
	// back, its answer is served.
	dead.Store(true)
	s.resolver.cache.mu.Lock()
	for _, e := range kept(s.resolver.cache) {
		e.storedAt = e.storedAt.Add(-time.Hour)
	}
	s.resolver.cache.mu.Unlock()
	m := ask(t, "udp", addr, question("www.example.com.", miekg.TypeA))
	if len(m.Answer) != 1 || m.Answer[0].Header().Ttl != staleTTL {
		t.Errorf("reply for an expired entry = %v, want one stale answer with the TTL %d", m, staleTTL)
	}
	if m := ask(t, "udp", addr, question("other.example.com.", miekg.TypeA)); m.Rcode != miekg.RcodeServerFailure {
		t.Errorf("reply for an uncached name = %v, want SERVFAIL", m)
	}

	dead.Store(false)
	s.resolver.mu.Lock()
	clear(s.resolver.failures)
	s.resolver.mu.Unlock()
	// A slow machine gets a stale answer at first.
	await(t, "they are heard again", func() bool {
		m := ask(t, "udp", addr, question("www.example.com.", miekg.TypeA))
		return len(m.Answer) == 1 && m.Answer[0].Header().Ttl > staleTTL
	})
}

// A query that upstream servers fail or refuse is not repeated for a short time. The error does not replace a stale
// answer, and the query is retried later, even if it was a prefetch.
func TestUpstreamErrorsAreCachedBriefly(t *testing.T) {
	var rcode atomic.Int32
	live := answering("203.0.113.1", 100)
	up, asked := scripted(t, func(q *miekg.Msg) *miekg.Msg {
		m := live(q)
		m.Rcode = int(rcode.Load())
		if m.Rcode != miekg.RcodeSuccess {
			m.Answer = nil
		}
		return m
	})
	s, addr := start(t, Options{Upstream: []netip.AddrPort{up}})

	// since expires the cached failures, and gives all cached answers this age.
	since := func(d time.Duration) {
		s.resolver.mu.Lock()
		clear(s.resolver.failures)
		s.resolver.mu.Unlock()
		s.resolver.cache.mu.Lock()
		for _, e := range kept(s.resolver.cache) {
			e.storedAt = time.Now().Add(-d)
		}
		s.resolver.cache.mu.Unlock()
	}

	for _, code := range []int{miekg.RcodeServerFailure, miekg.RcodeRefused, miekg.RcodeNotImplemented} {
		rcode.Store(0)
		kept := question(fmt.Sprintf("kept%d.example.com.", code), miekg.TypeA)
		ask(t, "udp", addr, kept)
		since(time.Hour)

		rcode.Store(int32(code))
		broken := question(fmt.Sprintf("broken%d.example.com.", code), miekg.TypeA)
		ask(t, "udp", addr, broken)
		n := asked.Load()
		s.resolver.mu.Lock()
		// Keep the failures cached, however slow this machine is.
		for k, f := range s.resolver.failures {
			f.at = time.Now().Add(time.Hour)
			s.resolver.failures[k] = f
		}
		s.resolver.mu.Unlock()
		for range 5 {
			if m := ask(t, "udp", addr, broken); m.Rcode != code {
				t.Errorf("reply = %v, want %s", m, miekg.RcodeToString[code])
			}
		}
		if got := asked.Load(); got != n {
			t.Errorf("%s: sent %d more upstream queries, want 0", miekg.RcodeToString[code], got-n)
		}
		if m := ask(t, "udp", addr, kept); len(m.Answer) != 1 || m.Answer[0].Header().Ttl != staleTTL {
			t.Errorf("upstream returns %s: reply = %v, want the stale answer", miekg.RcodeToString[code], m)
		}

		since(0)
		n = asked.Load()
		ask(t, "udp", addr, broken)
		if asked.Load() == n {
			t.Errorf("%s: the cached failure never expired", miekg.RcodeToString[code])
		}

		// The entry is about to expire and its prefetch fails. It is prefetched again anyway.
		for range 2 {
			since(95 * time.Second)
			n = asked.Load()
			await(t, "it is fetched again", func() bool {
				if m := ask(t, "udp", addr, kept); len(m.Answer) != 1 {
					t.Fatalf("reply for the cached name = %v, want one answer", m)
				}
				return asked.Load() > n
			})
		}
	}
}

// Frequently queried names are fetched again before they expire.
func TestHotNamesArePrefetched(t *testing.T) {
	up, asked := scripted(t, answering("203.0.113.1", 100))
	s, addr := start(t, Options{Upstream: []netip.AddrPort{up}})
	q := question("www.example.com.", miekg.TypeA)
	ask(t, "udp", addr, q)

	s.resolver.cache.mu.Lock()
	kept(s.resolver.cache)[0].storedAt = time.Now().Add(-95 * time.Second)
	s.resolver.cache.mu.Unlock()
	for range prefetchHits {
		if m := ask(t, "udp", addr, q); len(m.Answer) != 1 || (m.Answer[0].Header().Ttl > 5 && asked.Load() < 2) {
			t.Errorf("reply = %v, want one answer, with a TTL of at most 5 until it is prefetched", m)
		}
	}
	await(t, "it is fetched again", func() bool { return asked.Load() >= 2 })
}

// FuzzCache stores arbitrary upstream replies and retrieves them again.
func FuzzCache(f *testing.F) {
	for _, m := range []*miekg.Msg{reply("www.example.com.", "www.example.com. 60 IN A 192.0.2.1"), reply("www.example.com.", "example.com. 900 IN SOA ns. root. 1 2 3 4 60")} {
		p, _ := m.Pack()
		f.Add(p, uint32(30))
		f.Add(p[:len(p)-4], uint32(90))
	}

	f.Fuzz(func(t *testing.T, packet []byte, age uint32) {
		q := question("www.example.com.", miekg.TypeA)
		if len(packet) > 1 {
			q.Id = uint16(packet[0])<<8 | uint16(packet[1])
		}
		m, err := parseReplyTo(q, packet)
		if err != nil || len(m.Question) != 1 {
			return
		}

		c := newCache[cacheKey](maxStale)
		now := time.Now()
		k := cacheKeyOf(q)
		e := newCacheEntry(m, now)
		if e == nil {
			return
		}
		c.put(k, e)
		got, fresh, _ := c.get(k, now.Add(time.Duration(age%(2*86400))*time.Second))
		if got == nil {
			return
		}
		ttl, _ := cacheTTL(m)
		if fresh != (age%(2*86400) < ttl) {
			t.Errorf("at the age %d s with the TTL %d s: fresh = %v, want %v", age, ttl, fresh, !fresh)
		}

		p, err := packReply(relayedReply(q, got), q, true)
		if err != nil {
			t.Fatal(err)
		}
		checkReply(t, q, p, true)
	})
}

// The cache limit bounds memory, even if a hostile zone returns many records with long owner names.
func TestCacheIsBoundedInMemory(t *testing.T) {
	long := strings.Repeat(strings.Repeat("\\255", 60)+".", 4)
	heap := func() uint64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}

	before := heap()
	c := newCache[cacheKey](maxStale)
	now := time.Unix(1e9, 0)
	for i := range 500 {
		m := new(miekg.Msg).SetQuestion(long, miekg.TypeA)
		for j := range 100 {
			m.Answer = append(m.Answer, &miekg.A{
				Hdr: miekg.RR_Header{Name: strings.Clone(long), Rrtype: miekg.TypeA, Class: miekg.ClassINET, Ttl: 300},
				A:   net.IPv4(192, 0, byte(j), byte(i)).To4(),
			})
		}
		c.put(cacheKey{name: fmt.Sprint(i), qtype: miekg.TypeA}, newCacheEntry(m, now))
	}

	if c.entries.Len() < 10 {
		t.Errorf("only %d replies are cached, want at least 10", c.entries.Len())
	}
	if got := int64(heap() - before); got > 2*maxCachedBytes {
		t.Errorf("%d cached replies take %d bytes, want at most %d", c.entries.Len(), got, 2*maxCachedBytes)
	}
	runtime.KeepAlive(c)
}
