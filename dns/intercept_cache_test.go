package dns

import (
	"fmt"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	miekg "github.com/miekg/dns"
)

// withRecords returns a handler that answers with records, in which @ stands for the query's name.
func withRecords(records ...string) func(*miekg.Msg) *miekg.Msg {
	return func(q *miekg.Msg) *miekg.Msg {
		m := new(miekg.Msg).SetReply(q)
		for _, text := range records {
			rr, err := miekg.NewRR(strings.ReplaceAll(text, "@", q.Question[0].Name))
			if err != nil {
				panic(err)
			}
			m.Answer = append(m.Answer, rr)
		}
		return m
	}
}

// countingResolver is a Docker resolver that counts its queries.
func countingResolver(t *testing.T, answer func(*miekg.Msg) *miekg.Msg) (netip.AddrPort, *atomic.Int32) {
	queries := new(atomic.Int32)
	return servingBoth(t, func(q *miekg.Msg) *miekg.Msg {
		queries.Add(1)
		return answer(q)
	}), queries
}

func projectsServer(t *testing.T) *Server {
	s := newServer(t, Options{TTL: 1})
	s.SetTable(projects())
	return s
}

func TestWhichExternalAnswersAreCached(t *testing.T) {
	address := withRecords("@ 300 A 203.0.113.1")
	changed := func(change func(*miekg.Msg)) func(*miekg.Msg) *miekg.Msg {
		return func(q *miekg.Msg) *miekg.Msg {
			m := address(q)
			change(m)
			return m
		}
	}
	external := question("example.org.", miekg.TypeA)
	withEDNS := external.Copy().SetEdns0(1232, true)
	withCookie := withEDNS.Copy()
	withCookie.IsEdns0().Option = []miekg.EDNS0{&miekg.EDNS0_COOKIE{Code: miekg.EDNS0COOKIE, Cookie: "0123456789abcdef"}}
	outsideRange := Network{Name: "custom", Addr: netip.MustParsePrefix("192.168.9.7/24"), Mesh: true}
	onBack := clientOn(back)

	for _, c := range []struct {
		name   string
		client *Client
		query  *miekg.Msg
		answer func(*miekg.Msg) *miekg.Msg
		cached bool
	}{
		{"A", onBack, external, address, true},
		{"AAAA", onBack, question("example.org.", miekg.TypeAAAA), withRecords("@ 300 AAAA 2001:db8::1"), true},
		{"alias", onBack, external, withRecords("@ 300 CNAME cdn.example.", "cdn.example. 300 A 203.0.113.1"), true},
		{"two weft networks", clientOn(back, front), external, address, true},
		{"EDNS", onBack, withEDNS, address, true},

		{"EDNS option", onBack, withCookie, address, false},
		{"also on a bridge", clientOn(back, bridge), external, address, false},
		{"attached manually", &Client{Addrs: onBack.Addrs}, external, address, false},
		{"other type", onBack, question("example.org.", miekg.TypeTXT), withRecords("@ 300 TXT x"), false},
		{"single label", onBack, question("intranet.", miekg.TypeA), address, false},
		{"TTL of zero", onBack, external, withRecords("@ 0 A 203.0.113.1"), false},
		{"NODATA", onBack, external, withRecords("@ 300 CNAME cdn.example."), false},
		{"NXDOMAIN", onBack, external, changed(func(m *miekg.Msg) { m.Rcode = miekg.RcodeNameError }), false},
		{"SERVFAIL", onBack, external, changed(func(m *miekg.Msg) { m.Rcode = miekg.RcodeServerFailure }), false},
		{"truncated", onBack, external, changed(func(m *miekg.Msg) { m.Truncated = true }), false},
		{"another question", onBack, external, changed(func(m *miekg.Msg) { m.Question[0].Name = "x.org." }), false},
		{"no question", onBack, external, changed(func(m *miekg.Msg) { m.Question = nil }), false},
		{"container in the mesh", onBack, external, withRecords("@ 600 A 203.0.113.1", "@ 600 A 10.40.3.9"), false},
		{"container outside the range", clientOn(outsideRange), external, withRecords("@ 600 A 192.168.9.8"), false},
	} {
		for _, network := range []string{"udp", "tcp"} {
			t.Run(c.name+" over "+network, func(t *testing.T) {
				docker, queries := countingResolver(t, c.answer)
				in, _ := serveClient(t, projectsServer(t), docker, c.client)

				var answers [2]string
				for i := range answers {
					query := c.query.Copy()
					query.Id = uint16(1 + i)
					reply, _, err := (&miekg.Client{Net: network, Timeout: time.Minute}).Exchange(query, in.addr(network))
					if err != nil {
						t.Fatal(err)
					}
					answers[i] = answerOf(reply)
				}
				if cached := queries.Load() == 1; cached != c.cached || answers[0] != answers[1] {
					t.Errorf("cached: %t, want %t; the answers are %q", cached, c.cached, answers)
				}
			})
		}
	}
}

// Two containers with equal descriptions still get different answers if their servers or routes differ.
func TestCachedAnswersStayWithTheirContainer(t *testing.T) {
	s, client := projectsServer(t), clientOn(back)
	containers := map[string]*inside{}
	for _, addr := range []string{"203.0.113.1", "203.0.113.2"} {
		containers[addr], _ = serveClient(t, s, servingBoth(t, answering(addr, 300)), client)
	}

	for range 2 {
		for want, in := range containers {
			if got := answerOf(ask(t, "udp", in.addr("udp"), question("example.org.", miekg.TypeA))); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		}
	}
}

func TestWhatSupersedesCachedAnswer(t *testing.T) {
	type fixture struct {
		server *Server
		source *described
		query  *miekg.Msg
	}
	addRecord := func(r Record) func(fixture) {
		return func(f fixture) {
			f.server.SetTable(NewTable("weft.local", mustPrefixes("10.32.0.0/12"), []Record{r}))
		}
	}
	internal := clientOn(back)
	internal.Internal = true
	const cached, current = "203.0.113.1", "203.0.113.2"

	for _, c := range []struct {
		name   string
		change func(fixture)
		want   string
	}{
		{"nothing", func(fixture) {}, cached},
		{"new network", func(f fixture) { f.source.set(clientOn(back, front)) }, current},
		{"only internal networks", func(f fixture) { f.source.set(internal) }, "SERVFAIL"},
		{"another container starts", func(f fixture) { f.server.ContainersChanged() }, current},
		{"name in the mesh", addRecord(addressRecord("example.org", "10.40.2.2/24", webID)), "10.40.2.2"},
		{"CD flag", func(f fixture) { f.query.CheckingDisabled = true }, current},
		{"AD flag", func(f fixture) { f.query.AuthenticatedData = true }, current},
		{"DO flag", func(f fixture) { f.query.IsEdns0().SetDo() }, current},
		{"case of the name", func(f fixture) { f.query.Question[0].Name = "eXample.org." }, current},
	} {
		t.Run(c.name, func(t *testing.T) {
			var queries atomic.Int32
			docker := servingBoth(t, func(q *miekg.Msg) *miekg.Msg {
				return answering(fmt.Sprint("203.0.113.", queries.Add(1)), 300)(q)
			})
			query := question("example.org.", miekg.TypeA).SetEdns0(1232, false)
			f := fixture{projectsServer(t), describedAs(clientOn(back)), query}
			in, _ := interceptClient(t, f.server, docker, f.source)

			ask(t, "udp", in.addr("udp"), query)
			c.change(f)
			if got := answerOf(ask(t, "udp", in.addr("udp"), query)); got != c.want {
				t.Errorf("got %s, want %s", got, c.want)
			}
		})
	}
}

// cachedReply returns what answerFromCache gives a client that accepts maxSize bytes, or nil.
func cachedReply(t *testing.T, s *Server, key externalKey, maxSize int) *miekg.Msg {
	t.Helper()
	packet, ok := s.answerFromCache(nil, &query{maxReplySize: maxSize}, key)
	if !ok {
		return nil
	}
	m := new(miekg.Msg)
	if err := m.Unpack(packet); err != nil {
		t.Fatal(err)
	}
	return m
}

func TestCachedAnswersExpire(t *testing.T) {
	for ttl, lifetime := range map[uint32]uint32{5: 5, 300: 30} {
		synctest.Test(t, func(t *testing.T) {
			s, key := &Server{externalAnswers: newCache[externalKey](0)}, externalKey{scope: 1}
			reply := answering("203.0.113.1", int(ttl))(question("example.org.", miekg.TypeA))
			s.cacheExternal(key, reply, time.Now())
			s.cacheExternal(externalKey{scope: 2}, reply, time.Now())

			for age := range lifetime {
				if m := cachedReply(t, s, key, maxUDP); m == nil || m.Answer[0].Header().Ttl != ttl-age {
					t.Fatalf("after %d s: got %v, want a TTL of %d", age, m, ttl-age)
				}
				time.Sleep(time.Second)
			}
			if m := cachedReply(t, s, key, maxUDP); m != nil {
				t.Errorf("after %d s: got %v, want no answer", lifetime, m)
			}

			// The next answer frees those that have expired without being requested.
			s.cacheExternal(key, reply, time.Now())
			if n := s.externalAnswers.entries.Len(); n != 1 {
				t.Errorf("%d answers are stored, want 1", n)
			}
		})
	}
}

func TestCachedAddressesAreShuffled(t *testing.T) {
	s, key := &Server{externalAnswers: newCache[externalKey](0)}, externalKey{scope: 1}
	answer := withRecords("@ 300 CNAME cdn.example.", "cdn.example. 300 A 203.0.113.1", "cdn.example. 300 A 203.0.113.2")
	reply := answer(question("example.org.", miekg.TypeA))
	reply.AuthenticatedData = true
	s.cacheExternal(key, reply, time.Now())

	firstAddrs := map[string]bool{}
	for range 100 {
		m := cachedReply(t, s, key, maxUDP)
		if m.Answer[0].Header().Rrtype != miekg.TypeCNAME || !m.AuthenticatedData {
			t.Fatalf("got %v, want the alias first, and the AD flag", m)
		}
		firstAddrs[m.Answer[1].(*miekg.A).A.String()] = true
	}
	if len(firstAddrs) != 2 {
		t.Errorf("only %v came first, want both addresses", firstAddrs)
	}

	if m := cachedReply(t, s, key, 50); m != nil {
		t.Errorf("got %v, although it exceeds the client's limit", m)
	}
}
