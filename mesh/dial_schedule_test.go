package mesh

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/mesh/session"
	"weft/peer"
)

// A missing host is dialled at its join port when it is due, and through its tunnel unless it has stopped.
func TestWhichHostsAreDialled(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		for about, c := range map[string]struct {
			edit           func(*idleMesh, acquaintance)
			port, inTunnel bool
		}{
			"missing":           {func(*idleMesh, acquaintance) {}, true, true},
			"due just now":      {func(_ *idleMesh, x acquaintance) { x.nextDial = time.Now() }, true, true},
			"not due":           {func(_ *idleMesh, x acquaintance) { x.nextDial = time.Now().Add(1) }, false, true},
			"being dialled":     {func(_ *idleMesh, x acquaintance) { x.dialling = true }, false, true},
			"without addresses": {func(_ *idleMesh, x acquaintance) { x.rec.Endpoints = nil }, false, true},
			"only heard":        {func(_ *idleMesh, x acquaintance) { x.rec.Endpoints, x.heard.addr = nil, otherAddr.Addr() }, true, true},
			"stopped":           {func(_ *idleMesh, x acquaintance) { x.stopped = true }, true, false},
			"stopped long ago":  {func(_ *idleMesh, x acquaintance) { x.stopped, x.fromDisk = true, true }, true, true},
			"in gossip":         {func(_ *idleMesh, x acquaintance) { x.inGossip = true }, false, false},
			"evicted":           {func(_ *idleMesh, x acquaintance) { x.liveness = Evicted }, false, false},
			"outdated":          {func(m *idleMesh, x acquaintance) { x.liveness, m.members.needsCheckpoints = Evicted, true }, true, true},
			"syncing":           {func(m *idleMesh, x acquaintance) { m.syncer.schedule.startedByPeer[x.id] = &turn{} }, false, false},
			"removed":           {func(m *idleMesh, _ acquaintance) { m.opts.IsRemoved = func(peer.ID) bool { return true } }, false, false},
			"this host stops":   {func(m *idleMesh, _ acquaintance) { m.leaving = true }, false, false},
			"many joins":        {func(m *idleMesh, _ acquaintance) { m.sessions.dialWindow.openJoins.Store(minWindow) }, false, false},
			"no discovery":      {func(m *idleMesh, _ acquaintance) { m.opts.Discovery = false }, false, false},
			"a target": {func(m *idleMesh, x acquaintance) {
				m.opts.Discovery, m.dialler.targets["x"] = false, &target{peer: x.id}
			}, true, true},
		} {
			m := newIdleMesh(t)
			c.edit(m, m.meet("x"))
			port := false
			m.dialler.dialHosts(t.Context(), func(func()) bool { port = true; return true })
			if _, inTunnel := m.dialler.pickLostHost(); port != c.port || inTunnel != c.inTunnel {
				t.Errorf("%s: dialled at its port: %t, through its tunnel: %t", about, port, inTunnel)
			}
		}
	})
}

// A dial that could not start stays due. One that has failed is counted, and repeated later: much later for a host
// that has stopped.
func TestHostDialsAreRescheduled(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		for stopped, pause := range map[bool]time.Duration{false: redialInterval, true: backoffMax} {
			m := newIdleMesh(t)
			x := m.meet("x")
			x.stopped = stopped
			m.dialler.dialHosts(t.Context(), func(func()) bool { return false })
			if x.dialling || !x.nextDial.IsZero() {
				t.Errorf("without a free slot: %+v", x.host)
			}

			var dial func()
			m.dialler.dialHosts(t.Context(), func(f func()) bool { dial = f; return true })
			dial()
			if x.dialling || time.Until(x.nextDial).Truncate(time.Second) != pause || m.Counters()["redial_failed"] != 1 || len(m.noticeCodes()) > 0 {
				t.Errorf("after a failure: %+v, counters %v, notices %v", x.host, m.Counters(), m.noticeCodes())
			}
		}
	})
}

// A member list is fetched once for each reason, and from the missing host itself if that gossips to this one.
func TestWhenMemberListsAreFetched(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		for about, c := range map[string]struct {
			after time.Duration
			edit  func(*idleMesh, acquaintance)
			from  string
		}{
			"a fresh record":    {listFetchAfter - 1, func(*idleMesh, acquaintance) {}, ""},
			"an overdue record": {listFetchAfter, func(*idleMesh, acquaintance) {}, "live"},
			"nobody to ask":     {listFetchAfter, func(m *idleMesh, _ acquaintance) { clear(m.members.gossipNodes) }, ""},
			"in gossip":         {time.Hour, func(_ *idleMesh, x acquaintance) { x.inGossip = true }, ""},
			"stopped":           {time.Hour, func(_ *idleMesh, x acquaintance) { x.stopped = true }, ""},
			"an old record":     {time.Hour, func(_ *idleMesh, x acquaintance) { x.newRecordAt = time.Time{} }, ""},
			"no discovery":      {listFetchInterval, func(m *idleMesh, x acquaintance) { x.newRecordAt, m.opts.Discovery = time.Time{}, false }, "live"},
			"a root":            {redialTick, func(m *idleMesh, x acquaintance) { m.dialler.recordRootSender(x.id) }, "missing"},
			"a root too soon":   {redialTick - 1, func(m *idleMesh, x acquaintance) { m.dialler.recordRootSender(x.id) }, ""},
			"a root at a stop":  {redialTick, func(m *idleMesh, x acquaintance) { x.gossipsToUs, m.leaving = true, true }, ""},
		} {
			m := newIdleMesh(t)
			live := m.meet("live")
			live.inGossip, m.members.gossipNodes["live"], m.dialler.listFetchedAt = true, node{id: live.id}, time.Now()
			c.edit(m, m.meet("missing"))

			now := time.Now().Add(c.after)
			id, due := m.dialler.pickListSource(now)
			if from := m.members.nicknameLocked(id); from != c.from || due != (c.from != "") {
				t.Errorf("%s: from %q, due %t; want from %q", about, from, due, c.from)
			}
			if _, again := m.dialler.pickListSource(now.Add(redialTick)); due && again {
				t.Errorf("%s: fetched twice", about)
			}
		}
	})
}

// The state of an established target follows the liveness of its host, and only a due target is dialled.
func TestTargetsFollowTheirHosts(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		later := time.Now().Add(time.Second)
		for about, c := range map[string]struct {
			target             target
			host               Liveness
			state              string
			dialled, announced bool
		}{
			"established": {target{state: TargetEstablished}, Alive, TargetEstablished, false, false},
			"lost":        {target{state: TargetEstablished, nextDial: later}, Failed, TargetFailed, true, true},
			"back":        {target{state: TargetFailed, err: errNoListener}, Alive, TargetEstablished, false, true},
			"refusing":    {target{state: TargetFailed, err: session.ErrWrongSecret}, Alive, TargetFailed, true, false},
			"still down":  {target{state: TargetFailed, err: errNoListener}, Failed, TargetFailed, true, false},
			"not due":     {target{state: TargetRetrying, nextDial: later}, Failed, TargetRetrying, false, false},
			"dialling":    {target{state: TargetRetrying, dialling: true}, Failed, TargetRetrying, false, false},
		} {
			m := newIdleMesh(t)
			x := m.meet("x")
			x.liveness, c.target.peer, m.dialler.targets["x"] = c.host, x.id, &c.target
			dialled := false
			announced := m.announces(func() { m.dialler.dialTargets(t.Context(), func(func()) bool { dialled = true; return false }) })
			if c.target.state != c.state || dialled != c.dialled || announced != c.announced || (dialled && c.target.dialling) {
				t.Errorf("%s: %+v, dialled %t, announced %t", about, c.target, dialled, announced)
			}
		}
	})
}

// Each failure of a dial has its reason, and is logged once. Only those that need an operator raise a notice, which
// the next success clears.
func TestDialFailuresAreClassified(t *testing.T) {
	for _, c := range []struct {
		err    error
		reason DialFailure
		notice NoticeCode
	}{
		{errNoListener, Unreachable, ""},
		{io.EOF, Unreachable, ""},
		{os.ErrDeadlineExceeded, Unreachable, ""},
		{context.DeadlineExceeded, Unreachable, ""},
		{&nameError{&net.DNSError{}}, Unreachable, ""},
		{errDisk, OtherReason, ""},
		{session.ErrNotWeft, NotWeft, ""},
		{session.ErrVersion, OtherProto, NoticeJoinFailed},
		{session.ErrWrongSecret, WrongSecret, NoticeJoinFailed},
		{&Refusal{Code: RefusedBusy}, OtherReason, ""},
		{&Refusal{Code: RefusedFull}, MeshFull, ""},
		{&Refusal{Code: RefusedGenesis}, OtherMesh, NoticeJoinFailed},
		{&Refusal{Code: RefusedRange}, OtherRange, NoticeJoinFailed},
		{&Refusal{Code: RefusedClone}, Clone, NoticeRefusedByMember},
		{&Refusal{Code: RefusedEvicted}, WrongSecret, NoticeRefusedByMember},
		{&localRefusal{&Refusal{Code: RefusedClone}}, OtherReason, ""},
		{&localRefusal{&Refusal{Code: RefusedEvicted}}, WrongSecret, NoticeJoinFailed},
	} {
		m := newIdleMesh(t, func(o *Options) { o.Targets = []string{"x"} })
		x := m.dialler.targets["x:6783"]
		for range 2 {
			if !m.announces(func() { m.dialler.finishAttempt(x, peer.ID{}, 0, c.err) }) {
				t.Errorf("%v: not announced", c.err)
			}
		}

		got, notice := m.Targets()[0], append(m.noticeCodes(), "")[0]
		if got.Reason != c.reason || got.Err != c.err.Error() || got.State != TargetRetrying || notice != c.notice || m.output.count(`WARN msg="cannot connect`) != 1 {
			t.Errorf("%v: %+v, notice %q; want %q and %q\n%s", c.err, got, notice, c.reason, c.notice, &m.output)
		}

		m.dialler.finishAttempt(x, peer.ID{9}, 0, nil)
		want := Target{Addr: "x:6783", Given: "x", State: TargetEstablished, Peer: peer.ID{9}}
		if got := m.Targets()[0]; got != want || len(m.noticeCodes()) > 0 {
			t.Errorf("%v, and then a success: %+v, notices %v", c.err, got, m.noticeCodes())
		}
	}
}

// A failed dial of a host that is known to be down is no reason for a warning, and the line names the host.
func TestDialOfAStoppedHostIsNoWarning(t *testing.T) {
	for live, level := range map[Liveness]string{Stopped: "INFO", Failed: "INFO", Unseen: "WARN"} {
		m := newIdleMesh(t, func(o *Options) { o.Targets = []string{publicAddr.String()} })
		x := m.meet("x")
		x.liveness = live
		m.dialler.tryTarget(t.Context(), m.dialler.targets[publicAddr.String()])
		if m.output.count(level+` msg="cannot connect`) != 1 || m.output.count("peer="+x.id.String()) != 1 {
			t.Errorf("%v: want %s with the host's ID:\n%s", live, level, &m.output)
		}
		if got := m.Targets()[0]; !got.Refused || got.Resolved != publicAddr || !strings.Contains(got.Err, "nothing listens there") {
			t.Errorf("target = %+v", got)
		}
	}
}

// Changes to the targets are announced. A removed target leaves no notice, even if its dial ends later.
func TestTargetsAreAddedAndRemoved(t *testing.T) {
	m := newIdleMesh(t)
	if !m.announces(func() { _ = m.AddTargets([]string{"c", " b ", "a:1"}, false) }) || !signalled(m.dialler.wake) {
		t.Error("new targets are not announced and dialled")
	}
	if got := m.State().Waiting; !slices.Equal(got, []string{"a:1", "b:6783", "c:6783"}) {
		t.Errorf("waiting for %v", got)
	}

	b, c := m.dialler.targets["b:6783"], m.dialler.targets["c:6783"]
	m.dialler.finishAttempt(b, peer.ID{}, 0, session.ErrWrongSecret)
	var err error
	announced := m.announces(func() { err = m.RemoveTargets([]string{"unknown", "x y", "b"}) })
	m.dialler.finishAttempt(b, peer.ID{}, 0, session.ErrWrongSecret)
	if !announced || !errorHas(err, "not a target") || !errorHas(err, "invalid host") || len(m.noticeCodes()) > 0 {
		t.Errorf("removal: %v, announced %t, notices %v", err, announced, m.noticeCodes())
	}

	// A target that is given again is dialled at once.
	m.dialler.tryTarget(t.Context(), c)
	if got := m.Targets()[1].Err; got != "cannot resolve the name: no such host" {
		t.Errorf("error = %q", got)
	}
	err = m.AddTargets([]string{"c"}, true)
	c.dialling = true
	if want := []Target{{Addr: "c:6783", Given: "c", State: TargetConnecting}}; err != nil || !slices.Equal(m.Targets(), want) {
		t.Errorf("after replacing: %v, %+v", err, m.Targets())
	}
}

// The address at which a host was heard must be usable, changes only now and then, and is news only if the host does
// not advertise it.
func TestHeardAddresses(t *testing.T) {
	m, start := newIdleMesh(t), time.Now()
	x := m.meet("x")
	for _, step := range []struct {
		after       time.Duration
		heard, want string
		news        int32
	}{
		{0, "127.0.0.1", "[192.0.2.1:6783]", 0},
		{0, "192.0.2.1", "[192.0.2.1:6783]", 0},
		{heardUpdateInterval - 1, "192.0.2.2", "[192.0.2.1:6783]", 0},
		{heardUpdateInterval, "192.0.2.2", "[192.0.2.1:6783 192.0.2.2:6783]", 1},
		{time.Hour, "192.0.2.2", "[192.0.2.1:6783 192.0.2.2:6783]", 1},
	} {
		addr, before := netip.MustParseAddr(step.heard), x.heard
		m.opts.ObservedAddrs = func() map[peer.ID]netip.Addr { return map[peer.ID]netip.Addr{x.id: addr, {9}: addr} }
		renewed := m.renews(func() { m.members.recordHeardAddrs(start.Add(step.after)) })
		if got := fmt.Sprint(m.members.dialAddrsLocked(x.host)); got != step.want || m.addressChanges.Load() != step.news || renewed != (x.heard != before) {
			t.Errorf("%+v: %s, %d callbacks, new state %t", step, got, m.addressChanges.Load(), renewed)
		}
	}
}

// A withheld address is dialled rarely and last, until there is a reason to try it again.
func TestWithholdingBeginsAndEnds(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		for about, end := range map[string]func(*idleMesh, acquaintance){
			"this host moves":  func(m *idleMesh, _ acquaintance) { m.AddressesChanged() },
			"a new liveness":   func(m *idleMesh, x acquaintance) { m.members.setLivenessLocked(x.id, x.host, Failed, time.Now()) },
			"heard in the LAN": func(m *idleMesh, x acquaintance) { x.heard.addr = privateAddr.Addr() },
			"a route appears":  func(m *idleMesh, _ acquaintance) { m.opts.ViaDefaultRoute = func(netip.Addr) bool { return false } },
		} {
			m := newIdleMesh(t, func(o *Options) { o.ViaDefaultRoute = func(netip.Addr) bool { return true } })
			x := m.meet("x", func(r *Record) { r.Endpoints = []netip.AddrPort{privateAddr, publicAddr} })
			x.heard.addr = publicAddr.Addr()
			decideAfter := func(d time.Duration) bool {
				time.Sleep(d)
				return m.renews(func() { m.members.updateWithheld(time.Now()) })
			}
			if decideAfter(withholdAfter-1) || !decideAfter(1) || decideAfter(routeCheckInterval) || m.addressChanges.Load() != 1 {
				t.Fatalf("withheld %v, with %d callbacks", x.withheld.addrs, m.addressChanges.Load())
			}

			var dials [][]netip.AddrPort
			due := time.Now().Add(withheldDialInterval - routeCheckInterval)
			for _, at := range []time.Time{due.Add(-1), due, due} {
				failing := &target{resolved: x.rec.Endpoints, err: errNoListener}
				dials = append(dials, m.dialler.takeDialableLocked(failing, at))
			}
			dials = append(dials, m.dialler.takeDialableLocked(&target{resolved: x.rec.Endpoints}, due))
			if got := fmt.Sprint(dials); got != "[[192.0.2.1:6783] [192.0.2.1:6783 10.0.0.1:6783] [192.0.2.1:6783] [10.0.0.1:6783 192.0.2.1:6783]]" {
				t.Errorf("dials = %s", got)
			}

			time.Sleep(routeCheckInterval)
			end(m, x)
			decideAfter(0)
			if len(x.withheld.addrs) > 0 || m.addressChanges.Load() != 2 {
				t.Errorf("%s: withheld %v, with %d callbacks", about, x.withheld.addrs, m.addressChanges.Load())
			}
		}
	})
}

// A new live host may be one of those that the bootstrap waits for, so the silent ones are dialled again at once.
func TestNewHostHastensTheBootstrap(t *testing.T) {
	names := []string{"silent", "answered", "self"}
	m := newIdleMesh(t, func(o *Options) { o.Targets, o.BootstrapPeers = names, names })
	m.meet("down")
	m.meet("up").liveness = Alive
	for _, x := range m.dialler.targets {
		x.backoff = time.Minute
	}
	m.dialler.targets["answered:6783"].peer, m.dialler.targets["self:6783"].state = peer.ID{9}, TargetSelf

	if alive := m.bootstrapper.redialNamedLocked(1); alive != 1 || signalled(m.dialler.wake) {
		t.Errorf("without a new host: %d alive, or the dialler was woken", alive)
	}
	m.bootstrapper.redialNamedLocked(0)
	for addr, x := range m.dialler.targets {
		if (x.backoff == 0) != (addr == "silent:6783") {
			t.Errorf("%s has a backoff of %v", addr, x.backoff)
		}
	}
	if !signalled(m.dialler.wake) {
		t.Error("the dialler was not woken")
	}
}

// Creating a mesh is announced, opens an epoch, tells the waiting hosts and ends an earlier failure's notice.
func TestCreatingAMesh(t *testing.T) {
	m := newIdleMesh(t, func(o *Options) { o.NewGenesis = func() (Genesis, error) { return Genesis{Nonce: 1}, nil } })
	if _, err := m.bootstrapper.serveCreatorCall(nil, nil); !errorHas(err, "without a peer list") {
		t.Errorf("a vote without a list: %v", err)
	}
	m.setNotice("bootstrap-failed", "failed")
	m.store.refuse(errDisk)
	if err := m.bootstrapper.createMesh(); !errors.Is(err, errDisk) || m.members.isFounded() {
		t.Errorf("with a failing disk: %v", err)
	}

	m.store.refuse(nil)
	if err := m.bootstrapper.createMesh(); err != nil || m.State().Genesis != (Genesis{Creator: m.id, Nonce: 1}) || len(m.noticeCodes()) > 0 {
		t.Errorf("%v, state %+v", err, m.State())
	}
	if !signalled(m.logs.epochRequests) || !signalled(m.members.genesisLearned) || !m.members.listComplete {
		t.Error("the new mesh is not acted on")
	}
}
