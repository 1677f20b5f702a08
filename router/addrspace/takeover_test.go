package addrspace

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/api"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// Decisions are permanent, so a member cannot request the takeover of an unknown host or of itself.
func TestInvalidTakeoverRequests(t *testing.T) {
	f := newBootstrapHost(t)
	sp := f.start()
	sp.presence.startedAt = time.Now().Add(-2 * deadAfter)

	for _, dead := range []peer.ID{{9}, f.id.ID()} {
		if _, err := sp.Handle(t.Context(), peer.ID{7}, methodTake, dead[:]); err == nil || !strings.Contains(err.Error(), "no other host") {
			t.Errorf("a request to take over %v returned %v, want \"no other host\"", dead, err)
		}
	}
	if len(sp.proposer.queued) > 0 {
		t.Errorf("queued takeovers = %v, want none", sp.proposer.queued)
	}
}

func TestFindPeer(t *testing.T) {
	host := func(id byte, nickname string, l mesh.Liveness) mesh.Host {
		return mesh.Host{ID: peer.ID{id}, Record: mesh.Record{Nickname: nickname}, Liveness: l}
	}
	st := &mesh.State{Hosts: []mesh.Host{
		host(1, "lost", mesh.Evicted), host(2, "again", mesh.Evicted), host(3, "again", mesh.Alive),
		host(4, "two", mesh.Alive), host(5, "two", mesh.Failed),
	}}

	for name, want := range map[string]peer.ID{"lost": {1}, "again": {3}, peer.ID{2}.String(): {2}, "two": {}, "none": {}, "": {}} {
		if h, err := FindPeer(st, name); h.ID != want || (err == nil) == want.IsZero() {
			t.Errorf("FindPeer(%q) = %v, %v; want %v, or an error if that is zero", name, h.ID, err, want)
		}
	}
}

// A reinstalled host has the nickname of its former identity, which keeps it only while it must still be removed.
func TestReplacedHostYieldsItsNickname(t *testing.T) {
	sp, ring := pendingTakeoverOfFive(t)
	ring.State.Hosts = append(ring.State.Hosts, mesh.Host{ID: peer.ID{6}, Record: mesh.Record{Nickname: "host2"}, Liveness: mesh.Stopped})
	check := func(want peer.ID) {
		t.Helper()
		if h, err := sp.cachedRing.Load().findHost(ring.State, "host2"); h.ID != want || (want.IsZero() && !strings.Contains(api.Describe(err), peer.ID{6}.String())) {
			t.Errorf("host2 is %v, want %v: %v", h.ID, want, err)
		}
		for _, id := range []peer.ID{{2}, {6}} {
			argument := sp.Arguments(ring.State)(id)
			if h, err := sp.cachedRing.Load().findHost(ring.State, argument); h.ID != id || (argument == "host2") != (id == want) {
				t.Errorf("hints call %v %q, which means %v: %v", id, argument, h.ID, err)
			}
		}
	}

	check(peer.ID{})
	// Host 2 has left, but still owns space.
	ring.Folded.Gone[peer.ID{2}] = true
	check(peer.ID{})
	ring.Folded.Gone[peer.ID{2}], ring.Folded.Gone[peer.ID{6}] = false, true
	check(peer.ID{2})
}

func TestWhichTakeoverIsProposed(t *testing.T) {
	now := time.Now()
	self, other := peer.ID{1}, peer.ID{7}
	c := proposer{queued: map[peer.ID]proposal{
		{2}: {newOwner: other, requestedAt: now.Add(-time.Minute)},
		{3}: {newOwner: other, requestedAt: now},
		{4}: {requestedAt: now}, // the operator's request
		{5}: {requestedAt: now.Add(time.Second)},
		{6}: {requestedAt: now.Add(-time.Hour)},
	}}
	mayTake := func(o ipam.HostID) bool { return o != ipam.HostID{6} }

	for _, want := range []struct{ dead, to peer.ID }{{peer.ID{4}, self}, {peer.ID{5}, self}, {peer.ID{2}, other}, {peer.ID{3}, other}} {
		for range 20 {
			v := c.nextTakeover(self, mayTake)
			if v.Op != ipam.OpTake {
				t.Fatalf("Op = %v, want %v", v.Op, ipam.OpTake)
			}
			if len(v.Hosts) != 2 {
				t.Fatalf("Hosts = %+v, want 2", v.Hosts)
			}
			if got := peer.ID(v.Hosts[0]); got != want.dead {
				t.Fatalf("the dead host = %v, want %v", got, want.dead)
			}
			if got := peer.ID(v.Hosts[1]); got != want.to {
				t.Fatalf("the successor = %v, want %v", got, want.to)
			}
		}
		delete(c.queued, want.dead)
	}

	if v := c.nextTakeover(self, mayTake); v.Op != 0 {
		t.Errorf("proposed in the end: %v", v)
	}
}

// ballot starts a ballot for the host's next takeover, ignoring the backoff.
func (c *proposer) ballot(t *testing.T, l *ipam.Ledger, e ipam.Inputs, self peer.ID) ipam.Proposal {
	t.Helper()
	c.nextBallotAt = time.Time{}
	e.RequestedTakeover = c.nextTakeover(self, func(ipam.HostID) bool { return true })
	if _, begins := c.startBallotIfDue(l, e, time.Now()); !begins {
		t.Fatalf("no ballot for %v begins", e.RequestedTakeover)
	}
	return e.RequestedTakeover
}

// A takeover that other voters reject does not block the next one, and a ballot in progress keeps its value.
func TestTakeoversAreProposedRoundRobin(t *testing.T) {
	now := time.Now()
	self := peer.ID{1}
	c := proposer{queued: map[peer.ID]proposal{{2}: {requestedAt: now}, {3}: {requestedAt: now.Add(time.Second)}, {4}: {newOwner: peer.ID{7}, requestedAt: now}}}
	o := ipam.HostID(self)
	l := newLedger(o, o, wholeRange, []ipam.Fact{{By: o, Kind: ipam.FactGrant, Grant: ipam.Seed(wholeRange, o)}})
	isSelf := func(x ipam.HostID) bool { return x == o }
	e := ipam.Inputs{Hosts: []ipam.HostID{o}, Alive: isSelf, Dead: func(x ipam.HostID) bool { return !isSelf(x) }, WasReset: func(ipam.HostID) bool { return false }}

	got := ""
	for range 6 {
		v := c.ballot(t, l, e, self)
		for range 20 {
			if again := c.nextTakeover(self, func(ipam.HostID) bool { return true }); !slices.Equal(again.Hosts, v.Hosts) {
				t.Fatalf("during the ballot for %v the proposal is %v", v, again)
			}
		}
		got += fmt.Sprint(v.Hosts[0][0])
	}
	if got != "232323" {
		t.Errorf("ballots are for %s", got)
	}

	// The last ballot was for host 3, whose takeover is decided.
	if v := c.nextTakeover(self, func(o ipam.HostID) bool { return o != ipam.HostID{3} }); v.Hosts[0] != (ipam.HostID{2}) {
		t.Errorf("the next proposal is %v, want the takeover of host 2", v)
	}
}

func TestNoProposerExplanation(t *testing.T) {
	for want, refusals := range map[string][]string{
		"cannot propose the removal of x(host4): no voter is reachable; try: make a voter reachable; only if all are gone for good, decide alone, at the risk that the addresses of a host that still runs are allocated twice: weft rmpeer --force host4": nil,
		"cannot propose the removal of x(host4): y(host1): x(host4) was seen here 30s ago; z(host2): 8 takeovers are already queued; try: try again in a minute: weft rmpeer host4":                                                                        {"y(host1): x(host4) was seen here 30s ago", "z(host2): 8 takeovers are already queued"},
	} {
		if got := api.Describe(notProposedError("host4", "x(host4)", refusals)); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

// Peers' takeover requests are limited, decided ones do not count, and a refusal names the host and the reason.
func TestTakeoverRequestsAreLimited(t *testing.T) {
	f := newBootstrapHost(t)
	sp := f.start()
	sp.presence.startedAt = time.Now().Add(-2 * deadAfter)
	hosts := sp.mesh.State().Hosts
	for i := range byte(maxQueuedTakeovers + 2) {
		hosts = append(hosts, mesh.Host{ID: peer.ID{i + 1}, Liveness: mesh.Failed})
	}
	sortHosts(hosts)
	self := ipam.HostID(sp.opts.ID)
	facts := []ipam.Fact{{By: self, Kind: ipam.FactGrant, Grant: ipam.Seed(wholeRange, self)}}
	sp.setView(hosts, self, wholeRange, facts)
	asker := peer.ID{99}
	ask := func(dead byte) error {
		d := peer.ID{dead}
		return sp.proposeFor(asker, d[:])
	}

	for i := range byte(maxQueuedTakeovers) {
		if err := ask(i + 1); err != nil {
			t.Fatalf("request %d within the limit: %v", i, err)
		}
	}
	if err := ask(maxQueuedTakeovers + 1); err == nil || !strings.Contains(err.Error(), "8 takeovers are already queued") {
		t.Errorf("one too many: %v", err)
	}

	v := ipam.Proposal{Op: ipam.OpTake, Hosts: []ipam.HostID{{1}, ipam.HostID(asker)}}
	ballot := ipam.Ballot{Round: 1, By: self}
	facts = append(facts, ipam.Fact{By: self, Kind: ipam.FactVote, Vote: ipam.Vote{Instance: 1, Promised: ballot, Intent: v, Accepted: ballot, Value: v}})
	sp.setView(hosts, self, wholeRange, facts)
	if err := ask(maxQueuedTakeovers + 1); err != nil {
		t.Errorf("when one is decided: %v", err)
	}
	if err := ask(1); err == nil || !strings.Contains(err.Error(), "was taken over already") {
		t.Errorf("a takeover that is already decided: %v", err)
	}
}

// Another host has already taken over. For an evicted host that can happen automatically, and is not an error.
func TestTakenOverByAnother(t *testing.T) {
	f := newBootstrapHost(t)
	sp := f.start()
	own := sp.mesh.State().Hosts
	self, dead, newOwner := ipam.HostID(sp.opts.ID), ipam.HostID{1}, ipam.HostID{2}
	v := ipam.Proposal{Op: ipam.OpTake, Hosts: []ipam.HostID{dead, newOwner}}
	ballot := ipam.Ballot{Round: 1, By: self}
	facts := []ipam.Fact{
		{By: self, Kind: ipam.FactGrant, Grant: ipam.Seed(wholeRange, self)},
		{By: self, Kind: ipam.FactVote, Vote: ipam.Vote{Instance: 1, Promised: ballot, Intent: v, Accepted: ballot, Value: v}},
		{By: newOwner, Kind: ipam.FactTakeoverCompleted, Serial: 3},
	}

	for l, want := range map[mesh.Liveness]string{mesh.Failed: " took over from ", mesh.Evicted: ""} {
		hosts := append(slices.Clone(own), mesh.Host{ID: peer.ID(dead), Liveness: l}, mesh.Host{ID: peer.ID(newOwner), Liveness: mesh.Alive})
		sortHosts(hosts)
		sp.setView(hosts, self, wholeRange, facts)
		_, err := sp.RemovePeer(t.Context(), peer.ID(dead).String(), false)
		if (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("RemovePeer of a host that is %v returned %v, want %q", l, err, want)
		}
	}
}

// A member that repeats a request that no voter agrees to does not starve other requests.
func TestRepeatedRequestStarvesNoOther(t *testing.T) {
	f := newBootstrapHost(t)
	sp := f.start()
	sp.presence.startedAt = time.Now().Add(-2 * deadAfter)
	hosts := append(sp.mesh.State().Hosts, mesh.Host{ID: peer.ID{1}, Liveness: mesh.Failed}, mesh.Host{ID: peer.ID{2}, Liveness: mesh.Failed},
		mesh.Host{ID: peer.ID{90}, Liveness: mesh.Alive}, mesh.Host{ID: peer.ID{91}, Liveness: mesh.Alive})
	sortHosts(hosts)
	self := ipam.HostID(sp.opts.ID)
	b := sp.setView(hosts, self, wholeRange, []ipam.Fact{{By: self, Kind: ipam.FactGrant, Grant: ipam.Seed(wholeRange, self)}})
	ask := func(asker, dead byte) {
		d := peer.ID{dead}
		if err := sp.proposeFor(peer.ID{asker}, d[:]); err != nil {
			t.Fatal(err)
		}
	}

	got := ""
	ask(90, 2)
	for range 8 {
		ask(91, 1)
		v := sp.proposer.ballot(t, b.Ledger, sp.env(b), sp.opts.ID)
		got += string('0' + v.Hosts[0][0])
	}
	if strings.Count(got, "2") != 4 {
		t.Errorf("ballots are for %s", got)
	}
}

func TestMajority(t *testing.T) {
	es := []ipam.HostID{{1}, {2}, {3}, {4}}
	for n, want := range map[int]bool{0: false, 2: false, 3: true, 4: true} {
		if got := ipam.MajorityOf(es, func(o ipam.HostID) bool { return int(o[0]) <= n }); got != want {
			t.Errorf("majority of %d of 4 = %v, want %v", n, got, want)
		}
	}
}

// For a host that this router has never seen, the error reports the router's uptime instead of an absence.
func TestTakeoverTooSoon(t *testing.T) {
	for _, c := range []struct {
		away      time.Duration
		seen      bool
		want, not string
	}{
		{5 * time.Second, true, "host3 was seen 5s ago, and is considered dead only after 1m0s", "has only run"},
		{5 * time.Second, false, "host3 is not known to have been unreachable for 1m0s: this router has only run for 5s", "was seen"},
	} {
		err := tooSoonError("host3", "host3", c.away, c.seen)
		if !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), c.not) {
			t.Errorf("tooSoon = %v, want %q and not %q", err, c.want, c.not)
		}
		if e, ok := errors.AsType[*api.Error](err); !ok || e.HintText != "try again in 55s: weft rmpeer host3" {
			t.Errorf("tooSoon = %#v, want the hint to try again in 55s", err)
		}
	}
}

// `weft rmpeer` never chooses among hosts of one nickname, but gives the command if only one of them is down.
func TestDeadNamesake(t *testing.T) {
	for _, tt := range []struct {
		states []mesh.Liveness
		named  bool
	}{
		{[]mesh.Liveness{mesh.Failed, mesh.Alive}, true},
		{[]mesh.Liveness{mesh.Stopped, mesh.Alive, mesh.Evicted}, true},
		{[]mesh.Liveness{mesh.Failed, mesh.Stopped, mesh.Alive}, false},
		{[]mesh.Liveness{mesh.Alive, mesh.Alive}, false},
	} {
		st := &mesh.State{}
		for i, l := range tt.states {
			st.Hosts = append(st.Hosts, mesh.Host{ID: peer.ID{byte(i + 1)}, Record: mesh.Record{Nickname: "pi"}, Liveness: l})
		}

		_, err := FindPeer(st, "pi")
		got := api.Describe(withDeadNamesake(err, st, "pi"))
		if strings.Contains(got, "weft rmpeer "+peer.ID{1}.String()) != tt.named {
			t.Errorf("%v: %s; want the command: %v", tt.states, got, tt.named)
		}
	}
}

// `weft rmpeer --dead` lists the hosts first, and may lose a host's record while it removes the others.
func TestRemoveDeadSkipsForgottenHost(t *testing.T) {
	sp := newBootstrapHost(t).start()
	sp.seed(t)

	if r, err := sp.decideRemoval(t.Context(), peer.ID{9}, true); r != nil || err != nil {
		t.Errorf("got %v, %v; want the host to be skipped", r, err)
	}
}
