package mesh

import (
	"bytes"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"weft/mesh/oplog"
	"weft/peer"
)

// The time that hosts may take to find each other and converge after the network heals. healWithin applies if the
// hosts know each other's addresses. meetWithin applies if the operator has to connect them, or if one is backing
// off (see sim.waits; a target that was never reached is dialled once a minute). goneWithin is the time until all
// hosts know that one is gone. It is longer than in the benchmark, where one host crashes at a time, because
// memberlist suspects its own link after several failed probes and then waits longer.
const (
	healWithin = 10 * time.Second
	meetWithin = 75 * time.Second
	goneWithin = 45 * time.Second
)

// check verifies the invariants that always hold: no host has an entry that its author did not write, and no entry
// exists with two different contents.
func (s *sim) check() {
	s.t.Helper()
	for _, h := range s.hosts {
		if !h.up {
			continue
		}
		for _, entry := range h.held() {
			k := entry.Key()
			old, known := s.seen[k]
			switch {
			case !known:
				s.seen[k] = string(entry.Raw())
			case old != string(entry.Raw()):
				s.fail("two entries %d/%x of %v: %s has %q, another host %q", entry.Seq, entry.Epoch, entry.Author, h.name, entry.Payload, old)
			default:
				continue
			}

			author, name := s.named(entry)
			if author == nil {
				s.fail("%s holds an entry by an unknown author: %+v", h.name, entry)
			}
			if err := entry.Verify(author.Public(), s.secret.MeshID()); err != nil {
				s.fail("%s holds a forged entry: %v", h.name, err)
			}
			if (entry.Kind == oplog.KindName || entry.Kind == oplog.KindIPAM) && (!s.wrote[string(entry.Payload)] || !strings.HasPrefix(strings.Trim(string(entry.Payload), "+-"), name+"/")) {
				s.fail("%s holds %q in the log of %s, which has not written it", h.name, entry.Payload, name)
			}
		}
	}
}

// held returns all entries in a host's memory, including those of other epochs.
func (b *box) held() []oplog.Entry {
	b.mesh.mu.Lock()
	defer b.mesh.mu.Unlock()
	return slices.Collect(b.mesh.logs.replica.All())
}

// named returns the host, real or fake, that signed an entry or should have signed it.
func (s *sim) named(e oplog.Entry) (id *peer.Identity, name string) {
	for _, h := range s.hosts {
		if h.id.ID() == e.Author {
			return h.id, h.name
		}
	}
	for _, id := range s.made {
		if id.ID() == e.Author {
			return id, fakeHost
		}
	}
	return nil, ""
}

// grantsHeld returns the grants that some host still has, in memory or on disk.
func (s *sim) grantsHeld(down bool) map[string]bool {
	held := make(map[string]bool)
	for _, h := range s.hosts {
		var es []oplog.Entry
		switch {
		case h.up:
			es = h.held()
		case down && !h.gone:
			es = h.disk.entries()
		}
		for _, e := range es {
			if e.Kind == oplog.KindIPAM {
				held[string(e.Payload)] = true
			}
		}
	}
	return held
}

// mayLose runs what, which destroys a host's memory or disk. Only such a step may lose a grant.
func (s *sim) mayLose(what func()) {
	s.t.Helper()
	s.checkGrants()
	what()
	held := s.grantsHeld(true)
	for p, g := range s.grants {
		g.lost = g.lost || !held[p]
	}
}

func (s *sim) checkGrants() {
	s.t.Helper()
	held := s.grantsHeld(true)
	for p, g := range s.grants {
		if !g.lost && !g.by.gone && !held[p] {
			s.fail("no host has the grant %s any more", p)
		}
	}
}

// heal repairs the network, waits until all running hosts converge, and returns how long that took.
func (s *sim) heal() time.Duration {
	s.t.Helper()
	s.whole()
	s.checkGrants()
	if s.some(isUp) == nil {
		a := s.some(isDown)
		if a == nil {
			return 0 // all were reset
		}
		a.host.Up()
		a.disk.refuse(nil)
		a.join()
		a.up = true
		s.tell("%s: comes back, as the only one", a.name)
	}

	// Healing does not resume a suspended host, so wait for it.
	advance(max(10*time.Millisecond, time.Until(s.paused)))
	limit := healWithin
	if s.introduce() || s.waits() {
		limit = meetWithin
	}

	start := time.Now()
	took := time.Duration(0)
	for apart, gone := s.differ(), s.ghost(); apart+gone != ""; apart, gone = s.differ(), s.ghost() {
		now := time.Since(start)
		if (apart != "" && now > limit) || (gone != "" && now > goneWithin) {
			s.fail("%v after the network was healed: %s %s", now, apart, gone)
		}
		advance(100 * time.Millisecond)
		if apart != "" {
			took = time.Since(start)
		}
	}
	s.tell("agreed after %v", took)
	s.check()
	s.checkGrants()

	// Wait long enough for memberlist's suspicions to expire.
	advance(15 * time.Second)
	if why := s.differ() + s.ghost(); why != "" {
		s.fail("had agreed, and then: %s", why)
	}
	return took
}

// differ describes how the running hosts disagree, or returns "" if they agree.
func (s *sim) differ() string {
	var up []*actor
	for _, h := range s.hosts {
		if h.up {
			up = append(up, h)
		}
	}

	held := s.grantsHeld(false)
	for _, a := range up {
		st := a.mesh.State()
		for _, b := range up {
			if a.sees(b.box) != Alive {
				return fmt.Sprintf("%s does not see %s", a.name, b.name)
			}
			b.mu.Lock()
			want := slices.Sorted(maps.Keys(b.names))
			b.mu.Unlock()
			if got := fold(st.Logs[b.id.ID()]); !slices.Equal(got, want) {
				return fmt.Sprintf("%s holds the names %q of %s, which has %q", a.name, got, b.name, want)
			}
		}

		for p, g := range s.grants {
			if g.lost || !g.by.up || !held[p] {
				continue
			}
			if !slices.ContainsFunc(st.Logs[g.by.id.ID()], func(e oplog.Entry) bool { return e.Kind == oplog.KindIPAM && string(e.Payload) == p }) {
				return fmt.Sprintf("%s lacks the grant %s", a.name, p)
			}
		}
		if a.root() != up[0].root() {
			return fmt.Sprintf("the digests of %s and %s differ", a.name, up[0].name)
		}
	}
	return ""
}

// ghost describes a host that is wrongly seen as alive, or returns "" if there is none. The tunnel device of a
// killed router still responds, so that host counts as alive.
func (s *sim) ghost() string {
	for _, a := range s.hosts {
		for _, b := range s.hosts {
			if a.up && !b.up && !b.device && a.sees(b.box) == Alive {
				return fmt.Sprintf("%s sees %s alive", a.name, b.name)
			}
		}
	}
	return ""
}

// waits reports whether the running hosts may need a minute to find each other. That is so if one is waiting for a
// target that it has never reached, has a disk from before it met the others, or dials a peer only once a minute
// because the peer announced that it was stopping.
func (s *sim) waits() bool {
	if s.groups((*actor).willDialSoon).number() > 1 {
		return true
	}
	return slices.ContainsFunc(s.hosts, func(a *actor) bool {
		if !a.up {
			return false
		}
		leads := func(b *actor) bool { return b.up && b != a && a.willDial(b) }
		return slices.ContainsFunc(a.mesh.Targets(), func(t Target) bool { return t.Peer.IsZero() && t.State != TargetSelf }) ||
			!slices.ContainsFunc(s.hosts, leads)
	})
}

// fold returns the names that an oplog registers. The last entry for each name wins.
func fold(es []oplog.Entry) []string {
	names := make(map[string]bool)
	for _, e := range es {
		if e.Kind == oplog.KindName {
			names[string(e.Payload[1:])] = e.Payload[0] == '+'
		}
	}
	maps.DeleteFunc(names, func(_ string, up bool) bool { return !up })
	return slices.Sorted(maps.Keys(names))
}

// groups maps each running host to a representative of all the hosts that can find each other.
type groups map[*actor]*actor

func (s *sim) groups(leads func(a, b *actor) bool) groups {
	g := groups{}
	for _, h := range s.hosts {
		if h.up {
			g[h] = h
		}
	}

	for a := range g {
		for b := range g {
			if a != b && leads(a, b) {
				g.join(a, b)
			}
		}
	}
	return g
}

func (g groups) join(a, b *actor) {
	from, to := g[b], g[a]
	for x, by := range g {
		if by == from {
			g[x] = to
		}
	}
}

func (g groups) number() int {
	return len(slices.Compact(slices.SortedFunc(maps.Values(g), func(a, b *actor) int { return strings.Compare(a.name, b.name) })))
}

// introduce acts as the operator when hosts cannot find each other, because all known addresses are stale or a
// disk was lost. It runs `weft connect` once, and reports whether that was necessary.
func (s *sim) introduce() (needed bool) {
	g := s.groups((*actor).willDial)
	var first *actor
	for _, a := range s.hosts {
		switch {
		case !a.up:
		case first == nil:
			first = a
		case g[a] != g[first]:
			s.connects++
			needed = true
			s.tell("the operator connects %s to %s", a.name, first.name)
			if err := a.mesh.AddTargets([]string{first.target()}, false); err != nil {
				s.fail("connect: %v", err)
			}
			g.join(first, a)
		}
	}
	return needed
}

// willDial reports whether a will dial b at an address that b currently has.
func (a *actor) willDial(b *actor) bool { return a.willDialSoon(b) || a.knows(b, true) }

// willDialSoon reports whether a will do so within seconds.
func (a *actor) willDialSoon(b *actor) bool {
	at := netip.AddrPortFrom(b.addr, DefaultPort)
	return slices.ContainsFunc(a.mesh.Targets(), func(t Target) bool { return t.Addr == at.String() }) || a.knows(b, false)
}

// knows reports whether a has a current address of b, and b has not departed. If stopped is set, b may have
// announced that it was stopping.
func (a *actor) knows(b *actor, stopped bool) bool {
	a.mesh.mu.Lock()
	defer a.mesh.mu.Unlock()
	h := a.mesh.members.hosts[b.id.ID()]
	return h != nil && slices.Contains(h.rec.Endpoints, netip.AddrPortFrom(b.addr, DefaultPort)) &&
		(!h.stopped || ((stopped || h.fromDisk) && !a.mesh.logs.replica.HasDeparted(b.id.ID())))
}

// refuse makes every write fail with err. If err is nil, writes succeed again.
func (d *disk) refuse(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fail = err
}

// entries returns the entries in the oplog bucket.
func (d *disk) entries() (es []oplog.Entry) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, raw := range d.buckets[bucketLog] {
		if e, err := oplog.ParseEntry(bytes.Clone(raw)); err == nil {
			es = append(es, e)
		}
	}
	return es
}
