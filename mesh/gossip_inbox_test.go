package mesh

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/mesh/oplog"
	"weft/peer"
)

// A datagram reaches the inbox only with a known kind and a valid size. Only a malformed one counts against its
// sender.
func TestDatagramsAreScreened(t *testing.T) {
	m := newIdleMesh(t)
	sized := func(kind byte, body int) []byte { return append([]byte{gossipMagic, kind}, make([]byte, body)...) }
	for i, c := range []struct {
		msg            []byte
		queued, blamed bool
	}{
		{[]byte{gossipMagic}, false, true},
		{sized(gossipDirect, maxGossip-2), true, false},
		{sized(gossipDirect, maxGossip-1), false, true},
		{sized(gossipRoot, 32), true, false},
		{sized(gossipRoot, 31), false, true},
		{sized(gossipEcho, echoLen-1), false, true},
		{sized(gossipEchoReply, echoLen), true, false},
		{sized(gossipEchoReply, echoLen-1), false, true},
		{sized(0, 0), false, false},
		{sized(gossipEchoReply+1, 0), false, false},
	} {
		from, before := peer.ID{byte(i + 1)}, m.Stats().Inbox
		passed := m.gossip.dispatchDatagram(m.controlAddr(from), c.msg)
		blamed := slices.Contains(m.Rejections(), Rejection{from, reasonMalformed, 1})
		if queued := m.Stats().Inbox > before; passed || queued != c.queued || blamed != c.blamed {
			t.Errorf("%d bytes %.2x: passed %t, queued %t, blamed %t", len(c.msg), c.msg, passed, queued, blamed)
		}
	}
	if got := m.Counters()["gossip_unknown_kind"]; got != 2 {
		t.Errorf("%d datagrams of unknown kinds", got)
	}
}

// A member has a share of the inbox, which reading frees, and separate rate limits for the two kinds of datagrams.
func TestFloodsAreLimitedPerMember(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		m := newIdleMesh(t)
		flood := func(from byte, n int, msg ...byte) (passed int) {
			for range n {
				if m.gossip.dispatchDatagram(m.controlAddr(peer.ID{from}), msg) {
					passed++
				}
			}
			return passed
		}
		flood(1, datagramBurst+1, gossipMagic, gossipDirect)
		if passed := flood(1, datagramBurst+2, 1); passed != datagramBurst || m.Stats().Inbox != inboxLen/8 ||
			m.Counters()["gossip_dropped"] != datagramBurst-inboxLen/8 || !slices.Equal(m.Rejections(), []Rejection{{peer.ID{1}, reasonFlood, 3}}) {
			t.Errorf("passed %d, %+v, %v, %v", passed, m.Stats(), m.Counters(), m.Rejections())
		}

		ctx, cancel := context.WithCancel(t.Context())
		go m.gossip.readInbox(ctx)
		time.Sleep(time.Second)
		cancel()
		synctest.Wait()
		flood(1, 1, gossipMagic, gossipDirect)
		if m.Stats().Inbox != 1 {
			t.Error("reading has not freed the share")
		}
	})
}

// Only new entries of a datagram that asks for it are forwarded. Those before a malformed entry still count.
func TestWhatDatagramsBring(t *testing.T) {
	m := newIdleMesh(t)
	x := m.meet("x")
	entries := logAuthor{x.identity, idleSecret}.epoch(t, 1, 1, 2)
	for i, step := range []struct {
		kind            byte
		body            []byte
		held, forwarded int
	}{
		{gossipDirect, oplog.AppendEntries(nil, entries[0]), 1, 0},
		{gossipRelay, oplog.AppendEntries(nil, entries[:2]...), 2, 1},
		{gossipRelay, append(oplog.AppendEntries(nil, entries...), 0), 3, 2},
	} {
		announced := m.announces(func() { m.handleDatagram(datagram{x.id, step.kind, step.body}) })
		if held := len(m.State().Logs[x.id]); !announced || held != step.held || m.Stats().Relay != step.forwarded {
			t.Errorf("step %d: announced %t, %d held, %d forwarded", i, announced, held, m.Stats().Relay)
		}
	}
	if got := m.Rejections(); !slices.Equal(got, []Rejection{{x.id, reasonMalformed, 1}}) {
		t.Errorf("rejections = %v", got)
	}

	root := m.logs.rootHash()
	if !m.announces(func() { m.handleDatagram(datagram{x.id, gossipRoot, root[:]}) }) || !m.State().OwnLogConfirmed || len(m.syncer.mismatches) > 0 {
		t.Error("an equal root has not confirmed this host's oplog")
	}
	m.handleDatagram(datagram{x.id, gossipRoot, make([]byte, 32)})
	if len(m.syncer.mismatches) != 1 || !x.gossipsToUs || !signalled(m.dialler.wake) {
		t.Error("another root from a missing host has led to no sync or no join")
	}

	fork := logAuthor{x.identity, idleSecret}.write(t, 1, 1, oplog.Draft{Kind: oplog.KindName})
	announced := m.announces(func() { m.handleDatagram(datagram{x.id, gossipDirect, oplog.AppendEntries(nil, fork...)}) })
	if !announced || !slices.Equal(m.noticeCodes(), []NoticeCode{NoticeOplogForked}) {
		t.Errorf("a fork: announced %t, notices %v", announced, m.noticeCodes())
	}
}

// An author answers for what it has signed, and a sender for the rest. Only a sender is charged, because anybody can
// replay an author's entries.
func TestWhoIsBlamedForAnEntry(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		author, relay := peer.ID{1}, peer.ID{2}
		for _, c := range []struct {
			err     error
			from    peer.ID
			want    []Rejection
			charged float64
		}{
			{oplog.ErrUnknownAuthor, relay, nil, 0},
			{oplog.ErrQuota, relay, []Rejection{{author, reasonQuota, 1}}, 0},
			{oplog.ErrQuota, author, []Rejection{{author, reasonQuota, 1}}, 1},
			{oplog.ErrFork, relay, []Rejection{{author, reasonFork, 1}}, 0},
			{oplog.ErrMissingFacts, relay, []Rejection{{author, reasonWithdrawal, 1}}, 0},
			{oplog.ErrFull, relay, []Rejection{{relay, reasonFull, 1}}, 0},
			{oplog.ErrTooManyHosts, relay, []Rejection{{relay, reasonFull, 1}}, 0},
			{errDisk, relay, []Rejection{{relay, reasonInvalid, 1}}, rejectionPenalty},
		} {
			m := newIdleMesh(t)
			m.rejectEntry(oplog.Entry{Author: author}, c.from, c.err)
			var charged float64
			for _, bucket := range m.memberRate.sources {
				charged += datagramBurst - bucket.tokens
			}
			if got := m.Rejections(); !slices.Equal(got, c.want) || charged != c.charged || (m.Counters()["entry_before_its_begin"] == 1) != (c.want == nil) {
				t.Errorf("%v: %v and a charge of %v, want %v and %v", c.err, got, charged, c.want, c.charged)
			}
		}
	})
}

// Rejections are listed in order, and logged once a minute each, with the number of those that were left out.
func TestRejectionsAreSortedAndLoggedRarely(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		m := newIdleMesh(t)
		for _, pause := range []time.Duration{0, rejectionLogInterval - 1, 1} {
			time.Sleep(pause)
			m.RejectKey(peer.ID{2}, errDisk)
		}
		for _, id := range []peer.ID{{3}, {2}, {1}, m.id} {
			m.gossip.rejectGossip(m.controlAddr(id), errDisk)
		}

		want := []Rejection{{peer.ID{1}, reasonMalformed, 1}, {peer.ID{2}, reasonKey, 3}, {peer.ID{2}, reasonMalformed, 1}, {peer.ID{3}, reasonMalformed, 1}}
		if got := m.Rejections(); !slices.Equal(got, want) || m.output.count("count=1 unlogged=0") != 4 || m.output.count("count=3 unlogged=1") != 1 {
			t.Errorf("rejections = %v, log:\n%s", got, &m.output)
		}
	})
}

// A full table of rate limits first forgets the sources that have paid off their debt, and always makes room.
func TestRateLimitKeepsDebtors(t *testing.T) {
	source := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}) }
	for debtors, kept := range map[int]int{10: 10, maxSources: maxSources*3/4 - 1} {
		r, now := newRateLimit(10, 1), time.Now()
		for i := range maxSources {
			r.allow(source(i), now)
			if i < debtors {
				r.charge(source(i), 1000, now)
			}
		}
		r.allow(source(maxSources), now.Add(time.Second))
		if len(r.sources) != kept+1 {
			t.Errorf("with %d debtors, %d sources are left, want %d", debtors, len(r.sources), kept+1)
		}
	}

	r, now := newRateLimit(10, 1), time.Now()
	r.charge(source(0), 1000, now)
	if r.hasCredit(source(0), now.Add(9*time.Second)) || !r.hasCredit(source(0), now.Add(10*time.Second)) {
		t.Error("a debt does not end after one burst")
	}
}

// Entries beyond the capacity of a queue are counted and left to syncs, and a backlog is sent with pauses.
func TestOutboxIsBounded(t *testing.T) {
	m := newIdleMesh(t)
	signalled(m.outbox.wake)
	m.outbox.broadcast(make([]oplog.Entry, maxQueued))
	m.outbox.forward(make([]oplog.Entry, maxQueued+1))
	if !signalled(m.outbox.wake) || !maps.Equal(m.Counters(), map[string]uint64{"gossip_left_to_digests": 3}) {
		t.Errorf("counters = %v", m.Counters())
	}
	if own, relay, wait := m.outbox.takeBatch(time.Now()); len(own) != flushMax || len(relay) != 0 || wait != flushPause {
		t.Errorf("took %d and %d, with a wait of %v", len(own), len(relay), wait)
	}
}

// These words appear in logs and reports, also for values from a later release.
func TestValuesPrintAsWords(t *testing.T) {
	got := fmt.Sprintln(purpose(0), purposeJoin, purposeDatagrams, purpose(6), Liveness(-1), Unseen, Evicted, Liveness(5),
		Genesis{}, &Refusal{Code: 99}, Notice{Message: "a"}, Notice{Message: "b", Hint: "c"})
	if want := "purpose 0 join datagrams purpose 6 liveness -1 unseen evicted liveness 5 unknown refused with code 99 a b; try: c\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// countingSocket counts the datagrams that are sent, by their kind, and fails to send them.
type countingSocket struct {
	net.PacketConn
	sent map[byte]int
}

func (s countingSocket) WriteTo(b []byte, _ net.Addr) (int, error) {
	s.sent[b[1]]++
	return 0, errCut
}

// Entries go straight to all live hosts up to a limit. Beyond it, they go to some hosts, which forward them to a few.
func TestEntriesAreSentToAllOrRelayed(t *testing.T) {
	for hosts, want := range map[int]map[byte]int{
		smallMesh:     {gossipDirect: 2 * smallMesh},
		directMax:     {gossipDirect: 2 * directMax},
		directMax + 1: {gossipRelay: directMax + relayFanout},
	} {
		m, socket := newIdleMesh(t), countingSocket{sent: map[byte]int{}}
		m.gossip.list.Store(&list{transport: &transport{pc: socket}})
		for i := range hosts {
			m.members.gossipNodes[fmt.Sprint(i)] = node{id: peer.ID{byte(i)}}
		}

		entries := m.State().Logs[m.id]
		m.gossip.sendEntries(entries, entries)
		failed, large := int(m.Counters()["gossip_send_failed"]), m.outbox.largeMesh.Load()
		if !maps.Equal(socket.sent, want) || failed != want[gossipDirect]+want[gossipRelay] || large != (hosts > smallMesh) {
			t.Errorf("%d hosts: sent %v, of which %d failed, as a large mesh: %t", hosts, socket.sent, failed, large)
		}
	}
}

// The transport closes streams from outside the tunnels and beyond a member's share. A closed stream frees its slot.
func TestGossipStreamsAreLimited(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("a"), w.box("b")
		a.device, b.device = true, true
		a.tunnelTo(b.id.ID())
		b.tunnelTo(a.id.ID())
		at := netip.AddrPortFrom(a.control(), DefaultGossipPort)
		for controlPrefix, want := range map[netip.Prefix]int{peer.ControlPrefix(a.mesh5): memberStreams, pfx("2001:db8::/48"): 0} {
			tr, err := newTransport(t.Context(), a.host, at, DefaultGossipPort, controlPrefix, testGossipKey, gossipHooks{})
			if err != nil {
				t.Fatal(err)
			}
			for range 2 {
				var streams []net.Conn
				for range memberStreams + 1 {
					conn, err := b.host.Dial(t.Context(), at)
					if err != nil {
						t.Fatal(err)
					}
					select {
					case s := <-tr.StreamCh():
						streams = append(streams, s)
					case <-time.After(time.Second):
					}
					_ = conn.Close()
				}
				for _, s := range streams {
					_ = s.Close()
				}
				// The transport holds one slot for the next connection.
				if len(streams) != want || len(tr.streamSlots) != 1 {
					t.Errorf("from %v: %d streams, and %d slots in use", controlPrefix, len(streams), len(tr.streamSlots))
				}
			}

			if failureOf(tr.WriteTo(nil, "name")) == nil || failureOf(tr.DialTimeout("name", time.Second)) == nil {
				t.Error("a name was taken for an address")
			}
			_ = tr.Shutdown()
		}
	})
}
