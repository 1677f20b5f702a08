package mesh

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"weft/peer"
)

func (m *idleMesh) delegate() *delegate { return &delegate{m.shared, m.members, m.writer} }

// update runs the failure detector once, and names its effects.
func (m *idleMesh) update() string {
	var suspects []suspect
	evictions := m.evictions.Load()
	effects := map[string]bool{"announced": m.announces(func() { suspects = m.liveness.judgeHosts() })}
	effects["dial"], effects["ping"], effects["evicted"] = signalled(m.dialler.wake), len(suspects) > 0, m.evictions.Load() > evictions
	maps.DeleteFunc(effects, func(_ string, happened bool) bool { return !happened })
	return fmt.Sprint(slices.Sorted(maps.Keys(effects)))
}

// A host appears, is lost, pinged and declared failed, and then evicted. Each step has its effects exactly once.
func TestEffectsOfLivenessChanges(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		m := newIdleMesh(t)
		x := m.meet("x")
		n := &memberlist.Node{Name: x.rec.Name()}
		expect := func(about string, live Liveness, effects string) {
			t.Helper()
			if got := m.update(); got != effects || x.liveness != live {
				t.Fatalf("%s: %v with %s, want %v with %s", about, x.liveness, got, live, effects)
			}
			if got := m.update(); got != "[]" {
				t.Fatalf("%s: the next update has %s", about, got)
			}
		}
		expect("only a record", Unseen, "[]")

		m.setNotice("host "+x.id.String(), "refused")
		x.gossipsToUs = true
		m.delegate().NotifyJoin(n)
		expect("in gossip", Alive, "[announced]")
		if !signalled(m.members.checkLiveness) || len(m.noticeCodes()) > 0 || x.gossipsToUs || !x.newRecordAt.IsZero() {
			t.Errorf("in gossip: %+v, notices %v", x.host, m.noticeCodes())
		}

		time.Sleep(time.Minute)
		m.delegate().NotifyLeave(n)
		if !signalled(m.members.checkLiveness) || !m.members.lastDeath.Equal(time.Now()) {
			t.Error("a death in gossip is not acted on")
		}
		expect("lost by gossip", Alive, "[dial ping]")
		time.Sleep(suspectTimeout - 1)
		expect("being pinged", Alive, "[]")
		time.Sleep(time.Nanosecond)
		expect("silent", Failed, "[announced dial]")
		if !m.liveness.massFailure.hostFailed || m.output.count("host is down") != 1 {
			t.Errorf("the failure is not noted:\n%s", &m.output)
		}

		m.exclude(x.id)
		expect("evicted", Evicted, "[announced evicted]")

		m.members.stateChanged = true
		expect("a change in a callback of gossip", Evicted, "[announced]")
		m.setNotice("fork", "forked")
		time.Sleep(noticeAge)
		expect("a notice", Evicted, "[]")
		time.Sleep(time.Nanosecond)
		expect("an expired notice", Evicted, "[announced]")
	})
}

// A host that has restarted is already rejoining, so its dial waits a little.
func TestRestartedHostIsDialledLater(t *testing.T) {
	m, now := newIdleMesh(t), time.Now()
	h := &host{inGossip: true, evidence: evidence{liveInstances: 1}}
	if !m.liveness.trackGossipLocked(h, now) || h.nextDial.Sub(now).Truncate(time.Second) != time.Second {
		t.Errorf("the dial is in %v", h.nextDial.Sub(now))
	}
	if m.liveness.trackGossipLocked(&host{inGossip: true, stopped: true}, now) {
		t.Error("a host that has stopped is dialled")
	}
}

// An unseen host is pinged from shortly after the start until its tunnel has been silent for too long.
func TestWhenUnseenHostsArePinged(t *testing.T) {
	heard := func(silence time.Duration) evidence { return evidence{tunnelHeard: true, tunnelSilence: silence} }
	for _, c := range []struct {
		signs         evidence
		uptime        time.Duration
		ping, answers bool
	}{
		{evidence{}, unseenPingAfter - 1, false, false},
		{evidence{}, unseenPingAfter, true, false},
		{evidence{}, unseenSilence, false, false},
		{evidence{stopped: true}, unseenPingAfter, false, false},
		{heard(livenessTick - 1), time.Hour, false, true},
		{heard(livenessTick), time.Hour, true, true},
		{heard(unseenSilence), time.Hour, false, false},
		{heard(time.Hour), unseenPingAfter, true, false},
		{evidence{liveInstances: 1}, unseenPingAfter, false, false},
	} {
		if ping, answers := c.signs.needsPing(c.uptime), c.signs.onlyTunnelAnswers(c.signs.liveness()); ping != c.ping || answers != c.answers {
			t.Errorf("%+v: ping %t, only its tunnel answers %t", c, ping, answers)
		}
	}
}

// A router is down once it has been absent for its limit, and until its absence ends.
func TestAbsencesChangeAtTheirLimit(t *testing.T) {
	id, start := peer.ID{1}, time.Now()
	var current absences
	for _, step := range []struct {
		at, limit     time.Duration // no limit: not absent
		down, changed bool
	}{
		{0, 10, false, false}, {9, 10, false, false}, {10, 10, true, true}, {11, 99, true, false},
		{12, 0, false, true}, {13, 10, false, false}, {14, 0, false, false},
	} {
		limits := map[peer.ID]time.Duration{}
		if step.limit > 0 {
			limits[id] = step.limit
		}
		var changed bool
		if current, changed = current.updated(limits, start.Add(step.at)); current[id].down != step.down || changed != step.changed {
			t.Errorf("%+v: down %t, changed %t", step, current[id].down, changed)
		}
	}
}

// The RTT of a host is the average of its pings but the first. Echoes count only once they have shown twice that the
// path is slow, and never to make a host seem near.
func TestRTTFollowsPingsAndEchoes(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const ms = time.Millisecond
		m := newIdleMesh(t)
		x := m.meet("x")
		for i, step := range []struct {
			echo                    bool
			sample, latest, average time.Duration
			published               bool
		}{
			{false, 0, 0, 0, false},
			{false, 400 * ms, 400 * ms, 0, false},
			{false, 80 * ms, 80 * ms, 80 * ms, true},
			{false, 160 * ms, 160 * ms, 90 * ms, false},
			{false, 170 * ms, 170 * ms, 100 * ms, true},
			{true, slowProbe - 1, 170 * ms, 100 * ms, false},
			{true, maxEcho + 1, 170 * ms, 100 * ms, false},
			{true, maxEcho, maxEcho, 100 * ms, false},
			{false, 100 * ms, 100 * ms, 100 * ms, false},
			{true, slowProbe, slowProbe, 100 * ms, false},
			{true, 800 * ms, 800 * ms, 800 * ms, true},
			{true, 880 * ms, 880 * ms, 810 * ms, false},
		} {
			m.members.stateChanged = false
			time.Sleep(time.Second)
			if step.echo {
				body := binary.BigEndian.AppendUint64(nil, uint64(time.Since(m.gossip.startedAt)))
				time.Sleep(step.sample)
				m.handleDatagram(datagram{x.id, gossipEchoReply, body})
			} else {
				m.delegate().NotifyPingComplete(&memberlist.Node{Name: x.rec.Name()}, step.sample, nil)
			}
			if x.latestRTT != step.latest || x.rtt != step.average || m.members.stateChanged != step.published {
				t.Fatalf("step %d: latest %v, average %v, published %t; want %+v", i, x.latestRTT, x.rtt, m.members.stateChanged, step)
			}
		}
	})
}

// Gossip repeats old records, which must not revive a host that has stopped or an instance that was replaced.
func TestGossipRefusesOldInstances(t *testing.T) {
	m := newIdleMesh(t)
	nodeOf := func(rec Record, raw []byte) *memberlist.Node {
		return &memberlist.Node{Name: rec.Name(), Addr: m.controlAddr(rec.ID()).AsSlice(), Port: DefaultGossipPort, Meta: raw}
	}
	for want, edit := range map[string]func(*Record){
		"":                              func(*Record) {},
		"has left":                      stopping,
		"previous instance of its host": func(r *Record) { r.BootNonce++ },
	} {
		x := m.meet("x")
		old := nodeOf(x.rec, x.rawRecord)
		m.learn(x.identity, x.rec, edit)
		if err := m.delegate().NotifyAlive(old); !errorHas(err, want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}

	own := nodeOf(m.writer.rec, m.writer.rawRecord)
	if err := m.restarted().delegate().NotifyAlive(own); !errorHas(err, "previous instance of this host") {
		t.Errorf("this host's previous instance: %v", err)
	}
	other := newIdleMesh(t)
	if err := other.delegate().NotifyAlive(own); err != nil || !other.members.stateChanged {
		t.Errorf("a new host: %v, to be published: %t", err, other.members.stateChanged)
	}
}

// A roll call needs several silent hosts and a recent death in gossip. It then hides the silent hosts until they are
// heard again.
func TestRollCallNeedsSeveralSilentHosts(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		for _, c := range []struct {
			hosts               int
			silence, sinceDeath time.Duration
			hidden              int
		}{
			{minMassFailure, tunnelGrace, rollCallTimeout, minMassFailure},
			{minMassFailure - 1, tunnelGrace, 0, 0},
			{minMassFailure, tunnelGrace - 1, 0, 0},
			{minMassFailure, tunnelGrace, rollCallTimeout + 1, 0},
			{maxRollCall + 1, tunnelGrace, 0, maxRollCall},
		} {
			m := newIdleMesh(t, func(o *Options) { o.Tunnel = fixedTunnel{c.silence} })
			for i := range c.hosts {
				m.members.gossipNodes[fmt.Sprint(i)] = node{}
			}
			m.members.lastDeath, m.liveness.massFailure.running = time.Now().Add(-c.sinceDeath), true

			go m.liveness.runRollCall(t.Context())
			advance(rollCallPause - 1)
			if got := m.liveness.massFailure; len(got.silentNodes) != c.hidden || !got.running || !signalled(m.members.checkLiveness) {
				t.Errorf("%+v: %d hidden, running %t", c, len(got.silentNodes), got.running)
			}
			m.opts.Tunnel = fixedTunnel{1}
			advance(rollCallPause + 1)
			if got := m.liveness.massFailure; got.silentNodes != nil || got.running {
				t.Errorf("%+v, when all are heard: %d hidden, running %t", c, len(got.silentNodes), got.running)
			}
		}
	})
}

// Only so many suspects are pinged at a time. When the pings end, an update is due and the slots are free.
func TestSuspectsArePingedInLimitedNumbers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		m, start := newIdleMesh(t), time.Now()
		var pings sync.WaitGroup
		startRound := newStarter(&pings, maxSuspects)
		for i := range maxSuspects + 1 {
			if started := startRound(func() { m.liveness.pingSuspect(t.Context(), &pings, suspect{}) }); started != (i < maxSuspects) {
				t.Errorf("round %d: started is %t", i, started)
			}
		}
		pings.Wait()
		if time.Since(start) != suspectTimeout || !signalled(m.members.checkLiveness) {
			t.Errorf("the pings took %v, or no update is due", time.Since(start))
		}
		if !startRound(func() {}) {
			t.Error("the slots are still in use")
		}
		pings.Wait()
	})
}
