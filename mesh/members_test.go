package mesh

import (
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/mesh/wire"
	"weft/peer"
)

// Only a newer record replaces the stored one. It wakes the failure detector, and outlasts a restart.
func TestOnlyNewerRecordsAreStored(t *testing.T) {
	for about, c := range map[string]struct {
		epoch  uint64
		serial uint32
		stored bool
	}{
		"the same serial": {5, 5, false},
		"a lower serial":  {5, 4, false},
		"a lower epoch":   {4, 9, false},
		"a higher serial": {5, 6, true},
		"a higher epoch":  {6, 1, true},
	} {
		m := newIdleMesh(t)
		x := m.meet("old", func(r *Record) { r.Epoch, r.Serial = 5, 5 })
		stored := m.learn(x.identity, x.rec, func(r *Record) { r.Epoch, r.Serial, r.Nickname = c.epoch, c.serial, "new" })
		woken := signalled(m.members.checkLiveness)
		saved, _ := m.restarted().State().Host(x.id)
		if stored != c.stored || woken != c.stored || (saved.Record.Nickname == "new") != c.stored {
			t.Errorf("%s: stored %t, woken %t, saved as %q", about, stored, woken, saved.Record.Nickname)
		}
	}
}

// A host that has announced its stop is left alone, until a record shows that it runs again. Any record is a reason
// to try its withheld addresses again.
func TestRecordsScheduleDials(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		m, now := newIdleMesh(t), time.Now()
		x := m.meet("x")
		x.withheld.addrs = []netip.AddrPort{privateAddr}

		m.learn(x.identity, x.rec, stopping)
		if !x.nextDial.Equal(now.Add(backoffMax)) || x.withheld.addrs != nil || !x.newRecordAt.Equal(now) {
			t.Errorf("after a stop: %+v", x.host)
		}
		if h := m.restarted().members.hosts[x.id]; !h.nextDial.IsZero() || !h.fromDisk || !h.knownAtStart {
			t.Errorf("a stop that was loaded from disk: %+v", h)
		}

		m.learn(x.identity, x.rec, func(r *Record) { r.Ext = nil })
		if x.stopped || x.nextDial.After(now.Add(time.Second)) {
			t.Errorf("after a start: %+v", x.host)
		}
	})
}

// A host without room for another oplog stores no record, refuses joins, and tells the operator.
func TestFullMeshTakesNoHost(t *testing.T) {
	m := newIdleMesh(t)
	for i := range oplog.MaxAuthors - 1 {
		if err := m.logs.addHostLocked(fmt.Appendf(nil, "%032d", i)); err != nil {
			t.Fatal(err)
		}
	}

	x := m.meet("x")
	if x.host != nil || m.Counters()["host_over_quota"] != 1 {
		t.Errorf("host = %v, counters = %v", x.host, m.Counters())
	}
	if r := m.sessions.checkRoom(&link{id: x.id, purpose: purposeSync}); r != nil {
		t.Errorf("a sync was refused: %v", r)
	}

	var r *Refusal
	announced := m.announces(func() { r = m.sessions.checkRoom(&link{id: x.id, purpose: purposeJoin}) })
	if r == nil || r.Code != RefusedFull || !announced || !slices.Equal(m.noticeCodes(), []NoticeCode{NoticeMeshFull}) {
		t.Errorf("a join: %v, announced %t, notices %v", r, announced, m.noticeCodes())
	}
}

// Forgetting a host removes all that is stored about it, unless the host may be on its way back.
func TestForgetHostsSparesReturningHosts(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		for about, c := range map[string]struct {
			edit      func(*idleMesh, acquaintance)
			forgotten bool
		}{
			"long gone":        {func(_ *idleMesh, x acquaintance) { x.lastSession = time.Now().Add(-returnGrace) }, true},
			"a recent session": {func(_ *idleMesh, x acquaintance) { x.lastSession = time.Now().Add(1 - returnGrace) }, false},
			"alive":            {func(_ *idleMesh, x acquaintance) { x.liveness = Alive }, false},
			"in gossip":        {func(_ *idleMesh, x acquaintance) { x.inGossip = true }, false},
			"syncing":          {func(m *idleMesh, x acquaintance) { m.syncer.schedule.startedHere[x.id] = &turn{} }, false},
			"members unknown":  {func(m *idleMesh, _ acquaintance) { m.members.listComplete = false }, false},
		} {
			m := newIdleMesh(t, inMesh, func(o *Options) { o.IsRemoved = func(peer.ID) bool { return true } })
			x := m.meet("x")
			m.opts.ObservedAddrs = func() map[peer.ID]netip.Addr { return map[peer.ID]netip.Addr{x.id: otherAddr.Addr()} }
			m.members.recordHeardAddrs(time.Now())
			m.exclude()
			m.disk.flush()
			c.edit(m, x)

			announced := m.announces(func() { m.ForgetHosts(m.State(), []peer.ID{x.id}) })
			m.disk.flush()
			got := []bool{announced, m.IsForgotten(x.id), !m.Keyring().IsMember(x.id), m.Counters()["hosts_forgotten"] == 1, m.output.count("deleted the records of removed hosts") == 1}
			for _, key := range []string{recordKey(x.id), joinedKey(x.id), heardKey(x.id)} {
				got = append(got, m.store.buckets[bucketMesh][key] == nil)
			}
			if slices.Contains(got, !c.forgotten) || m.IsForgotten(m.id) {
				t.Errorf("%s: signs of forgetting are %v, want all %t", about, got, c.forgotten)
			}
		}
	})
}

// Arrivals lists the newest members first, also after a restart, and then those that only the keyring has.
func TestArrivalsAreOrderedAndDurable(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		m, start := newIdleMesh(t, inMesh), time.Now()
		var ids []peer.ID
		for _, name := range []string{"early", "first", "second", "evicted"} {
			ids = append(ids, m.meet(name).id)
			time.Sleep(time.Minute)
		}
		m.exclude(ids[3])
		m.members.setKeyringLocked(m.Keyring().With(peer.ID{9}))

		want := []Arrival{{ids[2], "second", start.Add(2 * time.Minute)}, {ids[1], "first", start.Add(time.Minute)}, {ID: peer.ID{9}}}
		same := func(a, b Arrival) bool { return a.ID == b.ID && a.Nickname == b.Nickname && a.At.Equal(b.At) }
		for _, x := range []*idleMesh{m, m.restarted()} {
			if got := x.Arrivals(start); !slices.EqualFunc(got, want, same) {
				t.Errorf("arrivals = %v, want %v", got, want)
			}
		}
	})
}

// State and Stats report what the components hold.
func TestStateAndStatsReportHosts(t *testing.T) {
	m := newIdleMesh(t, inMesh)
	x, y, z := m.meet("x"), m.meet("y"), m.meet("z")
	x.liveness, x.rtt, x.seenInGossip = Alive, time.Millisecond, true
	x.heard.addr, x.withheld.addrs = otherAddr.Addr(), []netip.AddrPort{privateAddr}
	m.liveness.absences = absences{x.id: {down: true}}
	z.liveness = Failed
	m.opts.IsRequired = func(id peer.ID) bool { return id == z.id }

	state := m.State()
	want := Host{ID: x.id, Record: x.rec, Liveness: Alive, RTT: time.Millisecond, RouterDown: true, LastAddr: otherAddr, Withheld: x.withheld.addrs}
	if got, _ := state.Host(x.id); !reflect.DeepEqual(got, want) {
		t.Errorf("host = %+v, want %+v", got, want)
	}
	if _, ok := state.Host(peer.ID{9}); ok || len(state.Logs) != 1 {
		t.Errorf("found an unknown host, or empty oplogs: %v", state.Logs)
	}
	if got := state.Peers(); len(got) != 2 || !slices.Contains(got, x.id) || !slices.Contains(got, y.id) {
		t.Errorf("peers = %v, want the live and the unseen host", got)
	}

	own := state.Logs[m.id]
	m.outbox.forward(own[:1])
	m.syncer.schedule.startedHere[x.id], m.syncer.schedule.waiting = &turn{}, 3
	wantStats := Stats{
		Authors: 4, UnseenHosts: 1, Entries: 2, LogBytes: len(own[0].Raw()) + len(own[1].Raw()),
		DiskQueue: 6, Outbox: 2, Relay: 1, ActiveSyncs: 1, QueuedSyncs: 3,
	}
	if got := m.Stats(); got != wantStats {
		t.Errorf("stats = %+v, want %+v", got, wantStats)
	}
}

// The secret in a record decides whether its host is listed as a member, and whether its keyring is fetched.
func TestRecordsShowSecrets(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		m := newIdleMesh(t)
		member := m.meet("member")
		member.liveness = Alive
		m.exclude()
		former := m.Keyring()
		m.exclude()
		current := m.Keyring()

		for about, c := range map[string]struct {
			shown secret.Keyring
			due   bool
		}{
			"the original secret": {secret.Keyring{}, false},
			"a former secret":     {former, false},
			"the current secret":  {current, false},
			"a lower rival":       {secret.Keyring{}.Replace(nil, nil), true},
			"an equal rival":      {former.Replace(nil, nil), true},
			"a later secret":      {current.Replace(nil, nil), true},
		} {
			member.nextKeyringFetch = time.Now().Add(time.Hour)
			m.learn(member.identity, member.rec, showing(c.shown, member.identity))
			woken, due := signalled(m.members.newSecret), m.keyrings.takeDueHosts(time.Now())
			if woken != c.due || (len(due) == 1) != c.due {
				t.Errorf("%s: woken %t, due %v; want %t", about, woken, due, c.due)
			}
		}

		guest := m.meet("guest")
		m.learn(guest.identity, guest.rec, showing(former, guest.identity))
		if r := m.sessions.checkMembership(&link{rec: guest.rec}); r == nil || !errorHas(r, "has an old secret") {
			t.Errorf("with a former secret: %v", r)
		}
		m.learn(guest.identity, guest.rec, showing(current.Replace(nil, nil), guest.identity))
		if r := m.sessions.checkMembership(&link{rec: guest.rec}); r == nil || !errorHas(r, "has a newer secret") || m.Keyring().IsMember(guest.id) {
			t.Errorf("with a later secret: %v", r)
		}
		m.learn(guest.identity, guest.rec, showing(current, guest.identity))
		if !m.restarted().Keyring().IsMember(guest.id) {
			t.Error("a host with the current secret was not listed")
		}
	})
}

// A keyring is not fetched again at once, whether it had nothing new or its host did not answer.
func TestKeyringFetchesAreSpacedOut(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		m, now := newIdleMesh(t), time.Now()
		same, ahead, down := m.meet("same"), m.meet("ahead"), m.meet("down")
		same.liveness, ahead.liveness = Alive, Alive
		for _, x := range []acquaintance{ahead, down} {
			m.learn(x.identity, x.rec, showing(secret.Keyring{}.Replace(nil, nil), x.identity))
		}

		if due := m.keyrings.takeDueHosts(now); !slices.Equal(due, []peer.ID{ahead.id}) || !same.nextKeyringFetch.Equal(now.Add(rivalRetry)) {
			t.Errorf("due = %v, next check at %v", due, same.nextKeyringFetch)
		}
		m.keyrings.mergeFrom(t.Context(), same.id)
		m.keyrings.mergeFrom(t.Context(), ahead.id)
		if n := m.output.count("cannot fetch a peer's keyring"); n != 1 {
			t.Errorf("%d fetches failed, want 1", n)
		}
		if len(m.keyrings.takeDueHosts(now)) != 0 || len(m.keyrings.takeDueHosts(now.Add(keyringRetry))) != 1 {
			t.Errorf("the retry is at %v", ahead.nextKeyringFetch)
		}
	})
}

// An eviction takes effect at once, is on disk, and can be undone only if it is not final.
func TestEvictionAndUndoAreAnnounced(t *testing.T) {
	m := newIdleMesh(t)
	x, y := m.meet("x"), m.meet("y")
	if err := m.ReplaceSecret(t.Context(), x.id); !errors.Is(err, errJustJoined) {
		t.Errorf("before the first sync: %v", err)
	}
	m.members.markListComplete()
	if err := m.ReplaceSecret(t.Context(), m.id); !errorHas(err, "cannot evict itself") {
		t.Errorf("evicting this host: %v", err)
	}

	if !m.announces(func() { _ = m.ReplaceSecret(t.Context()) }) || m.evictions.Load() != 0 {
		t.Error("a rotation was not announced, or as an eviction")
	}
	if err := m.ReplaceSecret(t.Context(), x.id); err != nil || x.liveness != Evicted || m.evictions.Load() != 1 || m.disk.queueLen() != 0 {
		t.Errorf("an eviction: %v, %v, %d callbacks, %d writes pending", err, x.liveness, m.evictions.Load(), m.disk.queueLen())
	}
	if !signalled(m.writer.recordRequests) || !signalled(m.members.checkLiveness) || m.output.count("the mesh has a new secret") != 2 {
		t.Error("the new secret is not advertised and logged")
	}
	if err := m.UndoEviction(x.id); !errorHas(err, "is final") {
		t.Errorf("undoing a final eviction: %v", err)
	}
	if r := m.members.refusalForLocked(x.rec); !errorHas(r, "evicted from this mesh by "+displayName(m.id, "self")) {
		t.Errorf("refusal = %v", r)
	}

	for _, diskErr := range []error{errDisk, nil} {
		m.exclude(y.id)
		m.store.refuse(diskErr)
		var err error
		announced := m.announces(func() { err = m.UndoEviction(y.id) })
		if (err == nil) != (diskErr == nil) || !announced || !signalled(m.members.checkLiveness) || !m.Keyring().IsMember(y.id) {
			t.Errorf("undoing with disk error %v: %v, announced %t", diskErr, err, announced)
		}
	}
}

// Timeouts follow the slowest host, within a limit, and a mere TCP connection cannot shorten them.
func TestTimeoutsFollowMeasurements(t *testing.T) {
	m := newIdleMesh(t)
	near, far := m.meet("near"), m.meet("far")
	m.members.recordRTT(near.id, time.Millisecond)
	m.members.recordConnectRTT(far.id, time.Second)
	m.members.recordConnectRTT(far.id, time.Millisecond)
	if got := m.Timeout(time.Second, far.id, near.id, peer.ID{9}); got != 9*time.Second {
		t.Errorf("timeout = %v, want 9s", got)
	}

	m.members.recordRTT(far.id, time.Hour)
	if m.RTT(far.id) != maxRTT || m.RTT(near.id) != time.Millisecond {
		t.Errorf("RTTs = %v and %v", m.RTT(far.id), m.RTT(near.id))
	}

	m.members.recordInboundRTT(300 * time.Millisecond)
	m.members.recordInboundRTT(time.Millisecond)
	if got := m.InboundTimeout(time.Second); got != 3*time.Second {
		t.Errorf("inbound timeout = %v, want 3s", got)
	}
}

// The options reach other hosts through the extensions of the record, and a malformed extension counts as absent.
func TestRecordExtensionsCarryOptions(t *testing.T) {
	rec := newIdleMesh(t, func(o *Options) {
		o.Port, o.Ephemeral, o.Release = 7000, 1500*time.Millisecond, "1.2.3"
		o.DeviceGeneration = func() uint64 { return 42 }
		o.Endpoints = func() []netip.AddrPort { return []netip.AddrPort{publicAddr} }
	}).writer.rec
	got := fmt.Sprintln(rec.JoinAddrs(), rec.Ephemeral(), rec.Release(), rec.DeviceGeneration())
	if want := "[192.0.2.1:7000] 2s 1.2.3 42\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}

	rec.Ext = []wire.TLV{{Type: extJoinPort, Value: []byte{0, 0}}, {Type: extEphemeral, Value: []byte{1}}, {Type: extDevice, Value: []byte{1}}}
	got = fmt.Sprintln(rec.JoinAddrs(), rec.Ephemeral(), rec.DeviceGeneration(), Record{}.joinPort(9))
	if want := "[192.0.2.1:6783] 0s 0 9\n"; got != want {
		t.Errorf("malformed: got %q, want %q", got, want)
	}
}

// A caller may leave out every optional callback.
func TestOptionalCallbacksHaveDefaults(t *testing.T) {
	o := idleOptions(t)
	o.Log = nil
	if err := o.check(); err != nil {
		t.Fatal(err)
	}

	o.OnAddresses()
	o.OnChange()
	o.OnEvict()
	o.Datagrams(peer.ID{}, nil)
	if o.Urgent() || o.IsRemoved(peer.ID{}) || o.IsRequired(peer.ID{}) || o.ViaDefaultRoute(publicAddr.Addr()) ||
		o.Token() != "" || o.DeviceGeneration() != 0 || o.ObservedAddrs() != nil || o.Obsolete() != nil ||
		o.Accept(idleGenesis) != nil || o.Check(peer.ID{}, oplog.KindName, nil) != nil {
		t.Error("a default callback has an effect")
	}
	if _, err := o.Handle(t.Context(), peer.ID{}, "x", nil); !errorHas(err, "does not accept calls") {
		t.Errorf("a call: %v", err)
	}
	if o.Log == nil || o.Network == nil || o.KeyringStore != o.Store || o.ConnLimit != 128 || o.GossipListen != 7946 {
		t.Errorf("defaults = %+v", o)
	}
}

// New names the option that is missing or invalid, and accepts the lowest and the highest port.
func TestEachOptionIsChecked(t *testing.T) {
	for want, edit := range map[string]func(*Options){
		"":                              func(o *Options) { o.Port, o.GossipPort = 1, 65535 },
		"identity is missing":           func(o *Options) { o.Identity = nil },
		"secret is missing":             func(o *Options) { o.Secret = secret.Secret{} },
		"store is missing":              func(o *Options) { o.Store = nil },
		"tunnel is missing":             func(o *Options) { o.Tunnel = nil },
		"endpoints function is missing": func(o *Options) { o.Endpoints = nil },
		"invalid port 65536":            func(o *Options) { o.GossipListen = 65536 },
		`parse target "a b"`:            func(o *Options) { o.Targets = []string{"a b"} },
		`parse target "c d"`:            func(o *Options) { o.BootstrapPeers = []string{"c d"} },
		"no founder":                    func(o *Options) { o.Genesis = Genesis{Nonce: 1} },
	} {
		opts := idleOptions(t)
		edit(&opts)
		if _, err := New(opts); !errorHas(err, want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// A notice about evictions that this host has rejected says how to resolve the conflict, while it lasts.
func TestConflictingEvictionsAreExplained(t *testing.T) {
	m := newIdleMesh(t)
	other, author, victim := m.meet("other"), m.meet("author"), m.meet("victim")
	theirs, err := secret.Keyring{}.Evict(author.identity, nil, []peer.ID{victim.id})
	if err != nil {
		t.Fatal(err)
	}
	m.learn(other.identity, other.rec, showing(theirs, other.identity))
	expect := func(parts ...string) {
		t.Helper()
		m.invalidateStateLocked()
		text := strings.Join(noticeTexts(m.State()), "\n")
		if (text == "") != (parts == nil) || slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(text, p) }) {
			t.Errorf("notices = %q, want %q", text, parts)
		}
	}

	other.rejectedEvictions = []secret.Eviction{{Host: victim.id}}
	expect()
	other.liveness = Alive
	expect("conflicting eviction", "by an unidentified host", "`weft evict victim` here", fmt.Sprintf(": `weft evict --undo %v`", victim.id))
	other.rejectedEvictions = theirs.Evictions
	expect("conflicting eviction", fmt.Sprintf("`weft evict %v && weft evict --undo %v`", author.id, victim.id))

	if m.members.keyring, err = m.Keyring().Evict(victim.identity, []peer.ID{m.id, other.id, victim.id}, []peer.ID{author.id}); err != nil {
		t.Fatal(err)
	}
	expect("mutual eviction")
	m.learn(other.identity, other.rec, showing(m.Keyring(), other.identity))
	expect()

	m.members.keyring.Evictions[0].Disputed = true
	expect("disputed eviction: this host refuses "+displayName(author.id, "author"), "`weft evict --undo author` here")
	if r := m.members.refusalForLocked(author.rec); !errorHas(r, "run `weft evict --undo author` there") {
		t.Errorf("refusal = %v", r)
	}
}
