package mesh

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/mesh/session"
	"weft/peer"
)

// hostPair is two idle hosts. Each dial of the client reaches the server through a pipe, from otherAddr, or through
// the tunnel if it is for a control address.
type hostPair struct {
	client, server         *idleMesh
	clientFuse, serverFuse fuse
}

func newHostPair(t *testing.T, edit ...func(*Options)) *hostPair {
	p := &hostPair{client: newIdleMesh(t, edit...), server: newIdleMesh(t, edit...)}
	p.client.opts.Network = dialFunc(func(to netip.AddrPort) (net.Conn, error) {
		from := otherAddr
		if to.Addr().Is6() {
			from = netip.AddrPortFrom(p.client.controlAddr(p.client.id), 1)
		}
		near, far := net.Pipe()
		go p.server.server.serveConn(t.Context(), fusedConn{tunnelled{far, from}, &p.serverFuse})
		return fusedConn{tunnelled{near, to}, &p.clientFuse}, nil
	})
	return p
}

// introduce gives each host the other's record.
func (p *hostPair) introduce() *hostPair {
	p.client.members.storeRecordLocked(p.server.writer.rec, p.server.writer.rawRecord, firstHand)
	p.server.members.storeRecordLocked(p.client.writer.rec, p.client.writer.rawRecord, firstHand)
	return p
}

// greet exchanges hellos and responses on the underlay, and waits until the server has finished.
func (p *hostPair) greet(kind purpose) error {
	l, err := p.client.sessions.openLink(p.client.t.Context(), kind, peer.ID{}, publicAddr)
	synctest.Wait()
	if err == nil {
		l.close()
		synctest.Wait()
	}
	return err
}

// fuse makes one read or write fail: the one whose number is blowAt, from 1.
type fuse struct {
	blowAt int32
	used   atomic.Int32
}

var errCut = &net.OpError{Op: "io", Err: syscall.EHOSTUNREACH}

type fusedConn struct {
	net.Conn
	*fuse
}

func (c fusedConn) Read(b []byte) (int, error)  { return c.use(c.Conn.Read, b) }
func (c fusedConn) Write(b []byte) (int, error) { return c.use(c.Conn.Write, b) }

func (f *fuse) use(op func([]byte) (int, error), b []byte) (int, error) {
	if f.used.Add(1) == f.blowAt {
		return 0, errCut
	}
	return op(b)
}

// Each reason to refuse a host has its code. The server tells its operator unless the refusal is routine, and neither
// side stores the other's record.
func TestAdmission(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		for about, c := range map[string]struct {
			kind   purpose
			edit   func(server, client *idleMesh)
			code   RefusalCode
			notice NoticeCode
		}{
			"a join":                 {purposeJoin, func(_, _ *idleMesh) {}, Accepted, ""},
			"an unknown purpose":     {9, func(_, _ *idleMesh) {}, RefusedPurpose, NoticeHostRefused},
			"a sync on the underlay": {purposeSync, func(_, _ *idleMesh) {}, RefusedPurpose, NoticeHostRefused},
			"a call on the underlay": {purposeCall, func(_, _ *idleMesh) {}, RefusedPurpose, NoticeHostRefused},
			"a join at a stop":       {purposeJoin, func(s, _ *idleMesh) { s.leaving = true }, RefusedBusy, ""},
			"datagrams at a stop":    {purposeDatagrams, func(s, _ *idleMesh) { s.leaving = true }, Accepted, ""},
			"a flood":                {purposeJoin, func(s, c *idleMesh) { s.memberRate.charge(s.controlAddr(c.id), 1e6, time.Now()) }, RefusedBusy, ""},
			"an evicted client":      {purposeJoin, func(s, c *idleMesh) { s.exclude(c.id) }, RefusedEvicted, NoticeEvictedHostRefused},
			"an evicted server":      {purposeJoin, func(s, c *idleMesh) { c.exclude(s.id) }, RefusedEvicted, NoticeHostRefused},
			"an old secret":          {purposeJoin, func(s, _ *idleMesh) { s.exclude() }, RefusedEvicted, NoticeHostRefused},
			"an old release":         {purposeJoin, func(s, _ *idleMesh) { s.members.needsCheckpoints = true }, RefusedEvicted, NoticeHostRefused},
			"another mesh":           {purposeJoin, func(s, _ *idleMesh) { s.members.genesis.Nonce++ }, RefusedGenesis, NoticeHostRefused},
			"an unsuitable range": {purposeJoin, func(_, c *idleMesh) {
				c.members.genesis, c.opts.Accept = Genesis{}, func(Genesis) error { return errDisk }
			}, RefusedRange, NoticeHostRefused},
			"a full mesh": {purposeJoin, func(s, _ *idleMesh) { s.members.hasRoom = func(peer.ID) bool { return false } }, RefusedFull, NoticeMeshFull},
		} {
			p := newHostPair(t, inMesh)
			c.edit(p.server, p.client)
			var err error
			announced := p.server.announces(func() { err = p.greet(c.kind) })

			code := Accepted
			if r, ok := errors.AsType[*Refusal](err); ok {
				code = r.Code
			}
			notice := append(p.server.noticeCodes(), "")[0]
			if code != c.code || (err == nil) != (code == Accepted) || notice != c.notice || announced != (err == nil || notice != "") {
				t.Errorf("%s: code %d (%v), notice %q, announced %t; want %d and %q", about, code, err, notice, announced, c.code, c.notice)
			}
			if n := len(p.server.members.hosts) + len(p.client.members.hosts); (n == 2) != (err == nil) || n == 1 {
				t.Errorf("%s: %d records were stored", about, n)
			}
			if n := len(p.server.sessions.conns.open) + len(p.client.sessions.conns.open); n > 0 {
				t.Errorf("%s: %d connections are still open", about, n)
			}
		}
	})
}

// A refusal is counted each time, but logged once. Its notice ends when the host is accepted.
func TestRefusalIsReportedUntilTheHostIsAccepted(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		p := newHostPair(t, inMesh).introduce()
		p.server.exclude(p.client.id)
		_, _ = p.greet(purposeJoin), p.greet(purposeJoin)
		if p.server.Counters()["join_refused_wrong_secret"] != 2 || p.server.output.count("host refused") != 1 {
			t.Errorf("counters = %v, log:\n%s", p.server.Counters(), &p.server.output)
		}

		p.server.members.keyring = secret.Keyring{}
		if !p.server.announces(func() { _ = p.greet(purposeDatagrams) }) || len(p.server.noticeCodes()) > 0 {
			t.Errorf("notices = %v", p.server.noticeCodes())
		}

		p.server.server.reportRefused(otherAddr, peer.ID{}, &session.VersionError{})
		p.server.server.reportRefused(publicAddr, peer.ID{}, session.ErrNotWeft)
		notices := noticeTexts(p.server.State())
		if len(notices) != 1 || !strings.Contains(notices[0], "192.0.2.2 was refused: no common protocol") || p.server.Counters()["join_failed"] != 1 {
			t.Errorf("notices = %q, counters = %v", notices, p.server.Counters())
		}
	})
}

// A host in no mesh adopts that of the first member that it meets, and passes it on. One in another mesh only notes it.
func TestHellosCarryTheGenesis(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		p := newHostPair(t).introduce()
		genesis := Genesis{Creator: p.server.id, Nonce: 1}
		p.server.members.genesis, p.server.opts.Nickname = genesis, "creator"
		known := p.client.members.hosts[p.server.id]
		known.latestRTT, known.withheld.addrs = time.Second, []netip.AddrPort{privateAddr}
		announced := p.client.announces(func() { _ = p.greet(purposeJoin) })
		if !announced || !signalled(p.client.members.genesisLearned) || p.client.restarted().State().Genesis != genesis {
			t.Errorf("announced %t, genesis %v", announced, p.client.State().Genesis)
		}
		if !known.lastSession.Equal(time.Now()) || known.latestRTT != 0 || known.withheld.addrs != nil {
			t.Errorf("the session left no trace: %+v", known)
		}

		p.client.members.genesis = idleGenesis
		var err error
		announced = p.client.announces(func() { err = p.greet(purposeJoin) })
		if !announced || p.client.State().OtherMesh != genesis || !errorHas(err, "in the one created by "+displayName(p.server.id, "creator")) {
			t.Errorf("announced %t, other mesh %v: %v", announced, p.client.State().OtherMesh, err)
		}
		if r := p.client.sessions.checkGenesis(&link{}, hello{Genesis: []byte{9}}); r == nil || r.Code != RefusedRecord {
			t.Errorf("a malformed Genesis: %v", r)
		}
	})
}

// Whichever read or write of a session fails, the client returns that error, and says which step it has interrupted.
func TestClientReportsABrokenConnection(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		ctx := t.Context()
		call := func(p *hostPair) error { return failureOf(p.client.Call(ctx, p.server.id, "x", nil)) }
		for about, c := range map[string]struct {
			run   func(*hostPair) error
			steps []string
		}{
			"a greeting": {func(p *hostPair) error { return p.greet(purposeJoin) }, []string{"read hello", "read verdict"}},
			"a sync":     {func(p *hostPair) error { return p.client.Sync(ctx, p.server.id) }, []string{"exchange roots", "exchange digests", "exchange entries"}},
			"a call":     {call, []string{"call x of"}},
			"a quick call": {func(p *hostPair) error {
				p.client.members.hosts[p.server.id].rec.Ext = append(p.server.writer.rec.Ext, featuresExtension(FeatureQuickCalls))
				return call(p)
			}, nil},
			"a probe": {func(p *hostPair) error { return p.client.VerifyEndpoint(ctx, p.server.id, publicAddr) }, nil},
			"an invitation": {func(p *hostPair) error {
				token, _ := p.server.Invite(time.Hour, 1)
				token.Endpoints = []string{publicAddr.String()}
				return failureOf(Redeem(ctx, p.client.opts.Network, p.client.opts.Identity, token, time.Second))
			}, nil},
		} {
			var all error
			for n := int32(1); ; n++ {
				p := newHostPair(t, inMesh).introduce()
				p.server.opts.Handle = func(context.Context, peer.ID, string, []byte) ([]byte, error) { return nil, nil }
				p.clientFuse.blowAt = n
				err := c.run(p)
				synctest.Wait()
				if len(p.client.sessions.conns.open) > 0 || p.client.Stats().ActiveSyncs > 0 {
					t.Errorf("%s, operation %d: a connection or a slot is still held", about, n)
				}
				if p.clientFuse.used.Load() < n {
					if err != nil {
						t.Errorf("%s without a fault: %v", about, err)
					}
					break
				}
				if !errors.Is(err, errCut) {
					t.Errorf("%s, operation %d: %v", about, n, err)
				}
				all = errors.Join(all, err)
			}
			for _, step := range c.steps {
				if !errorHas(all, step) {
					t.Errorf("%s: no error names %q:\n%v", about, step, all)
				}
			}
		}
	})
}

// Whichever read or write of a sync fails, the server logs that error, and frees its slot.
func TestServerReportsABrokenConnection(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		for n, broken := int32(1), true; broken; n++ {
			p := newHostPair(t, inMesh)
			p.serverFuse.blowAt = n
			err := p.client.Sync(t.Context(), p.server.id)
			synctest.Wait()
			broken = p.serverFuse.used.Load() >= n
			if (err != nil) != broken || (p.server.output.count(errCut.Error()) == 1) != broken || p.server.Stats().ActiveSyncs > 0 {
				t.Errorf("operation %d: %v, %+v, log:\n%s", n, err, p.server.Stats(), &p.server.output)
			}
		}
	})
}

// A malformed message ends the session with an error that names it. Malformed entries count against their sender.
func TestMalformedMessagesEndASession(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		root, digest := typed(msgRoot, make([]byte, 32)), typed(msgDigest, nil)
		foreign := oplog.AppendEntries(nil, newLogAuthor(t, secret.New()).epoch(t, 1, 1, 0)...)
		for about, c := range map[string]struct {
			kind         purpose
			msgs         [][]byte
			want, blamed string
		}{
			"an empty message":    {purposeSync, [][]byte{{}}, "unexpected type", ""},
			"a digest for a root": {purposeSync, [][]byte{digest}, "unexpected type", ""},
			"a short root":        {purposeSync, [][]byte{root[:32]}, "exchange roots: truncated", ""},
			"a refusal":           {purposeSync, [][]byte{typed(msgReady, Refusal{RefusedBusy, "not now"}.encode())}, "not now", ""},
			"a short digest":      {purposeSync, [][]byte{root, append(digest, 1)}, "parse digest", ""},
			"a short entry":       {purposeSync, [][]byte{root, digest, typed(msgEntries, foreign[:9])}, "exchange entries: split entries", reasonMalformed},
			"a foreign entry":     {purposeSync, [][]byte{root, digest, typed(msgEntries, foreign)}, "merge entries", reasonInvalid},
			"a root for a call":   {purposeCall, [][]byte{root}, "unexpected type", ""},
			"no method":           {purposeCall, [][]byte{typed(msgCall, []byte{0})}, "parse call", ""},
			"a short method":      {purposeCall, [][]byte{typed(msgCall, []byte{2, 'x'})}, "parse call", ""},
			"a long method":       {purposeCall, [][]byte{typed(msgCall, encodeCall(strings.Repeat("x", maxMethod+1), nil))}, "parse call", ""},
		} {
			p := newHostPair(t, inMesh)
			l, err := p.client.sessions.openLink(t.Context(), c.kind, p.server.id, p.client.members.tunnelJoinAddr(p.server.id))
			if err != nil {
				t.Fatal(err)
			}
			go func() {
				for failureOf(l.sess.ReadMsg(session.MaxMsg)) == nil {
				}
			}()
			for _, msg := range c.msgs {
				_ = l.sess.WriteMsg(msg)
			}
			synctest.Wait()

			var want []Rejection
			if c.blamed != "" {
				want = []Rejection{{p.client.id, c.blamed, 1}}
			}
			if p.server.output.count(c.want) != 1 || !slices.Equal(p.server.Rejections(), want) {
				t.Errorf("%s: rejections %v, want %v and %q in the log:\n%s", about, p.server.Rejections(), want, c.want, &p.server.output)
			}
			l.close()
		}
	})
}

// A join ends the notices about earlier attempts, and has the server forward the client's entries.
func TestServedJoinEndsNotices(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		p := newHostPair(t)
		p.server.setNotice("refused-host "+otherAddr.Addr().String(), "refused")
		if !p.server.announces(func() { p.server.dialler.recordCloneRefusal(&Refusal{Code: RefusedClone}) }) {
			t.Error("a refusal as a clone was not announced")
		}

		var answered peer.ID
		id, err := p.client.joins.joinAny(t.Context(), func(id peer.ID) { answered = id }, publicAddr)
		synctest.Wait()
		if !errors.Is(err, errNotRunning) || id != p.server.id || answered != id || !p.client.members.listComplete {
			t.Errorf("joined %v, after an answer of %v: %v", id, answered, err)
		}
		state := p.server.State()
		if state.CloneWarning != "" || len(state.Notices) > 0 || p.server.Stats().Relay != 2 || p.server.Counters()["joins_served"] != 1 {
			t.Errorf("state %+v, stats %+v, counters %v", state, p.server.Stats(), p.server.Counters())
		}

		if err := p.client.joins.joinKnown(t.Context(), peer.ID{9}, publicAddr); !errorHas(err, fmt.Sprintf("found host %v at %v", id, publicAddr)) {
			t.Errorf("a join of another host: %v", err)
		}
		if err := p.client.joins.joinKnown(t.Context(), id); !errorHas(err, "no known address") {
			t.Errorf("a join without an address: %v", err)
		}
	})
}

// An endpoint is verified only if the instance on record answers there, and if this host may dial it.
func TestVerifyEndpointRefusals(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		p := newHostPair(t).introduce()
		verify := func(id peer.ID, want string) {
			t.Helper()
			if err := p.client.VerifyEndpoint(t.Context(), id, publicAddr); !errorHas(err, want) {
				t.Errorf("got %v, want %q", err, want)
			}
		}
		verify(peer.ID{9}, "does not dial")
		verify(p.client.meet("moved").id, "now belongs to")
		synctest.Wait()
		p.server = p.server.restarted()
		verify(p.server.id, "another instance")

		p.client.opts.Discovery = false
		verify(p.server.id, "does not dial")
		if _, err := p.client.OpenDatagrams(t.Context(), p.server.id, publicAddr); !errorHas(err, "only targets are dialled") {
			t.Errorf("datagrams without discovery: %v", err)
		}
	})
}

// A connection for datagrams outlives the context that has opened it, reads ahead, and reports its end.
func TestDatagramsReportTheirEnd(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		p := newHostPair(t)
		if _, err := p.client.OpenDatagrams(t.Context(), peer.ID{9}, publicAddr); !errorHas(err, "by TCP: found host") {
			t.Errorf("another host: %v", err)
		}
		synctest.Wait()
		p.server.opts.Datagrams = func(_ peer.ID, d *Datagrams) { _ = d.SendBatch([]byte("abc"), 2) }
		ctx, cancel := context.WithCancel(t.Context())
		d, err := p.client.OpenDatagrams(ctx, p.server.id, publicAddr)
		cancel()
		if err != nil {
			t.Fatal(err)
		}
		defer d.Close()

		synctest.Wait()
		for _, want := range []string{"ab true <nil>", "c false <nil>", " false EOF"} {
			b, err := d.Receive()
			if got := fmt.Sprintf("%s %t %v", b, d.Pending(), err); got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		if d.SendBatch([]byte("abc"), 2) == nil || d.Send(nil) == nil {
			t.Error("sent after the end")
		}
	})
}

// A quick call is admitted only once, and only while its caller is the member that the handshake expected.
func TestQuickCallIsCheckedAgainAtAdmission(t *testing.T) {
	request := []byte("\x00\x00\x00\x00\x00\x00\x00\x01call")
	for about, edit := range map[string]func(*idleMesh, acquaintance){
		"unchanged": func(*idleMesh, acquaintance) {},
		"forgotten": func(m *idleMesh, x acquaintance) { m.members.forgetHostsLocked(x.id) },
		"restarted": func(_ *idleMesh, x acquaintance) { x.rec.BootNonce++ },
		"evicted":   func(m *idleMesh, x acquaintance) { m.exclude(x.id) },
		"replayed":  func(_ *idleMesh, x acquaintance) { x.quickCalls.accept(x.rec.BootNonce, 1) },
	} {
		m := newIdleMesh(t, inMesh)
		x := m.meet("x")
		q := quickCall{calls: m.calls, conn: m.sessions.conns.trackAccepted(nil), from: m.controlAddr(x.id)}
		if _, ok := q.knownCaller(); !ok {
			t.Fatal("a member is no known caller")
		}
		edit(m, x)
		if q.admit(request[:seqLen-1]) || q.admit(request) != (about == "unchanged") || q.conn.peerID != x.id {
			t.Errorf("%s: admitted %t, as %v", about, q.admitted, q.conn.peerID)
		}
	}
}

// The addresses at which this host was dialled are bounded, on disk too, and the oldest one goes first.
func TestDialledAddressesAreBounded(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		p := newHostPair(t)
		l, err := p.client.sessions.openLink(t.Context(), purposeDatagrams, peer.ID{}, publicAddr)
		if err != nil {
			t.Fatal(err)
		}
		defer l.close()

		m := p.client
		at := func(port uint16) []netip.AddrPort {
			return []netip.AddrPort{netip.AddrPortFrom(otherAddr.Addr(), port)}
		}
		for port := range uint16(maxDialled + 2) {
			m.members.recordDialledAddr(l, at(port)[0]) // port 0 is invalid
			m.disk.flush()
		}
		for _, x := range []*idleMesh{m, m.restarted()} {
			if len(x.members.dialledAddrs) != maxDialled || x.members.wasDialledLocked(at(1)) || !x.members.wasDialledLocked(at(2)) {
				t.Errorf("dialled at %v", x.members.dialledAddrs)
			}
			name := &target{resolved: append(at(2), publicAddr)}
			got := []selfMatch{x.dialler.classifySelfLocked(name, 0), x.dialler.classifySelfLocked(name, 1), x.dialler.classifySelfLocked(name, 2)}
			if !slices.Equal(got, []selfMatch{matchForwarded, matchForwarded, matchOwn}) {
				t.Errorf("a name with a forwarded address matches as %v", got)
			}
		}
	})
}

// Sessions on the underlay and in the tunnel have separate limits, and a freed slot can be used again.
func TestSessionSlots(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		m := newIdleMesh(t, func(o *Options) { o.ConnLimit = 8 })
		member, flooder := m.controlAddr(peer.ID{1}), m.controlAddr(peer.ID{2})
		m.memberRate.charge(flooder, 1e6, time.Now())
		for _, c := range []struct {
			from    netip.Addr
			free    bool // each slot at once
			granted int
			counter string
		}{
			{publicAddr.Addr(), false, 4, "join_refused_limit"},
			{member, false, 2, "join_refused_limit"},
			{flooder, false, 0, "session_refused_flood"},
			{otherAddr.Addr(), true, joinBurst, "join_refused_rate"},
		} {
			granted := 0
			release, counter := m.server.acquireSlot(c.from)
			for ; release != nil && granted < 100; release, counter = m.server.acquireSlot(c.from) {
				granted++
				if c.free {
					release()
				}
			}
			if granted != c.granted || counter != c.counter {
				t.Errorf("%+v: granted %d, and then %q", c, granted, counter)
			}
		}
		if got := m.Stats(); got.UnderlaySessions != 4 || got.TunnelSessions != 2 {
			t.Errorf("stats = %+v", got)
		}
	})
}

// If the port cannot be opened on the control address, the listener on the underlay is closed again.
func TestFailedListenLeavesNoSocket(t *testing.T) {
	underlay := &closedListener{}
	m := newIdleMesh(t, func(o *Options) {
		o.BindHost = publicAddr.Addr()
		o.ListenOnHost = func(context.Context, func(context.Context) (net.Listener, error)) (net.Listener, error) {
			return underlay, nil
		}
	})
	if err := m.Run(t.Context()); !errors.Is(err, syscall.EACCES) || !errorHas(err, m.controlAddr(m.id).String()) || !underlay.closed {
		t.Errorf("%v, closed %t", err, underlay.closed)
	}
	if err := m.gossip.start(t.Context()); !errors.Is(err, syscall.EACCES) || !errorHas(err, "listen for gossip on TCP") {
		t.Errorf("gossip: %v", err)
	}
}

type closedListener struct {
	net.Listener
	closed bool
}

func (l *closedListener) Close() error {
	l.closed = true
	return nil
}

// A dial that is aborted just as it succeeds leaves no connection behind.
func TestAbortedDialIsClosed(t *testing.T) {
	tracker := newConnTracker()
	near, far := net.Pipe()
	_, err := tracker.dial(t.Context(), dialFunc(func(netip.AddrPort) (net.Conn, error) {
		tracker.closeMatching(func(*trackedConn) bool { return true })
		return near, nil
	}), publicAddr, "")
	if closed := far.SetDeadline(time.Time{}) != nil; !errors.Is(err, context.Canceled) || !closed || len(tracker.open) > 0 {
		t.Errorf("%v, closed %t, %d tracked", err, closed, len(tracker.open))
	}
}
