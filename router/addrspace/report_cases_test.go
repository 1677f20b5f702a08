package addrspace

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/api/report"
	"weft/dev/fakecore"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
)

// numberedView returns what host 1 sees of a mesh of host1, host2 and so on, which creator has created. The other hosts
// have the given liveness.
func numberedView(creator byte, facts []ipam.Fact, others ...mesh.Liveness) *ringView {
	st := &mesh.State{Self: peer.ID{1}, Genesis: mesh.Genesis{Creator: peer.ID{creator}, Range: wholeRange}}
	for i, liveness := range append([]mesh.Liveness{mesh.Alive}, others...) {
		record := mesh.Record{Nickname: fmt.Sprint("host", i+1)}
		st.Hosts = append(st.Hosts, mesh.Host{ID: peer.ID{byte(i + 1)}, Self: i == 0, Liveness: liveness, Record: record})
	}
	ledger := newLedger(ipam.HostID{1}, ipam.HostID{creator}, wholeRange, facts)
	return &ringView{State: st, Folded: payload.Folded{Facts: facts}, Ledger: ledger, removed: ledger.Removed()}
}

// seededFacts returns the facts by which host 1 takes the range, and grants blocks of it to host 2.
func seededFacts(blocks ...netip.Prefix) []ipam.Fact {
	one, two := ipam.HostID{1}, ipam.HostID{2}
	facts := []ipam.Fact{{By: one, Kind: ipam.FactGrant, Grant: ipam.Seed(wholeRange, one)}}
	for _, p := range blocks {
		g := ipam.Grant{Prefix: p, From: one, To: two, Version: 2}
		facts = append(facts, ipam.Fact{By: one, Kind: ipam.FactGrant, Grant: g}, ipam.Fact{By: two, Kind: ipam.FactAccept, Grant: g})
	}
	return facts
}

// inputsOf returns a view in which every unreachable host is dead.
func inputsOf(v *ringView) ipam.Inputs {
	in := ipam.Inputs{Alive: v.reachable, Dead: func(o ipam.HostID) bool { return !v.reachable(o) }}
	for _, h := range v.State.Hosts {
		in.Hosts = append(in.Hosts, ipam.HostID(h.ID))
	}
	return in
}

func wantParts(t *testing.T, what string, got any, parts ...string) {
	t.Helper()
	text := fmt.Sprintf("%+v", got)
	for _, part := range parts {
		if absent, ok := strings.CutPrefix(part, "not "); strings.Contains(text, absent) == ok {
			t.Errorf("%s: got %s, want %q", what, text, part)
		}
	}
}

// The IPAM line of `weft status`, before the ring is seeded.
func TestStatusWhileHostsGather(t *testing.T) {
	sp := newBootstrapHost(t).start()
	sp.opts.ID = peer.ID{1}
	consensus := func(creator byte, candidates int) []ipam.Fact {
		facts := []ipam.Fact{{By: ipam.HostID{creator}, Kind: ipam.FactInit, SeedCount: 3}}
		for i := range candidates {
			facts = append(facts, ipam.Fact{By: ipam.HostID{byte(i + 1)}, Kind: ipam.FactCandidacy, Serial: 1})
		}
		return facts
	}
	status := func(v *ringView) string { return sp.buildReport(v, nil).Status }

	wantParts(t, "no facts", status(numberedView(2, nil, mesh.Alive)), "awaiting the bootstrap host")
	wantParts(t, "alone", status(numberedView(1, consensus(1, 1))), "awaiting consensus (quorum: 2, known: 1)", "not  - ")
	two := numberedView(1, consensus(1, 2), mesh.Alive)
	wantParts(t, "a majority", status(two), "known: 2", "starts with 3 hosts")
	wantParts(t, "all", status(numberedView(1, consensus(1, 3), mesh.Alive, mesh.Alive)), "known: 3", "not starts with")
	wantParts(t, "the creator is away", status(numberedView(2, consensus(2, 2), mesh.Failed)),
		"known: 1", "host2", "started it and is unreachable", "rmpeer --force")

	sp.adjustWaiters(1, 0)
	wantParts(t, "a container waits", status(two), "known: 2", "not starts with")
	sp.Block(errors.New("no Docker"))
	wantParts(t, "blocked", status(two), "waiting: no Docker")
	wantParts(t, "blocked", sp.Notices(nil, reattach), "allocation is blocked: no Docker")
}

func TestBootstrapHostWritesItsInit(t *testing.T) {
	for text, c := range map[string]struct {
		first  int
		named  bool
		notice string // on a host with another setting
	}{
		"consensus=1": {0, false, "starts with the whole range"},
		"consensus=2": {2, false, "used consensus=2"},
		"seed=a,b,c":  {3, true, "named 3 seed hosts"},
	} {
		sp := newBootstrapHost(t).start()
		var err error
		if sp.opts.Init, err = ParseInit(text); err != nil {
			t.Fatal(err)
		}
		if _, err := sp.mesh.Append(sp.FullState()...); err != nil {
			t.Fatal(err)
		}

		ring, _ := sp.currentRing()
		if first, named := ring.Ledger.SeedConfig(); first != c.first || named != c.named {
			t.Errorf("%s: the ring awaits %d hosts, named: %t", text, first, named)
		}
		if got := sp.opts.Init.mismatchNotice(ring.Ledger); got != "" {
			t.Errorf("%s: a host with the same setting says %q", text, got)
		}
		wantParts(t, text, Init{seedCount: 5}.mismatchNotice(ring.Ledger), c.notice)
	}
}

func TestLimitsAreAnnouncedFromHalfway(t *testing.T) {
	for hosts, want := range map[int][]string{
		oplog.MaxAuthors/2 - 1: {"not hosts"},
		oplog.MaxAuthors / 2:   {"2048 of at most 4096 hosts", "no host can join", "--ephemeral"},
		oplog.MaxAuthors:       {"4096 of at most 4096 hosts", "new mesh", "not --ephemeral"},
	} {
		v := numberedView(1, seededFacts())
		v.State.Hosts = slices.Repeat(v.State.Hosts, hosts)
		wantParts(t, fmt.Sprint(hosts, " hosts"), v.limitNotices(inputsOf(v)), want...)
	}
}

func TestHintNamesWhatACheckpointWaitsFor(t *testing.T) {
	v := numberedView(2, nil, mesh.Failed)
	wantParts(t, "old hosts", v.checkpointHint(inputsOf(v)), "upgrade weft", "host1")

	hint := func(liveness mesh.Liveness) string {
		v := numberedView(2, nil, liveness)
		for i := range v.State.Hosts {
			v.State.Hosts[i].Record = recordWith(t, mesh.FeatureCheckpoint)
		}
		return v.checkpointHint(inputsOf(v))
	}
	wantParts(t, "no quorum", hint(mesh.Failed), "restart these voters", peer.ID{2}.String())
	wantParts(t, "nothing", hint(mesh.Alive), "wait for the voters")
}

// recordWith returns the record of a host that advertises features.
func recordWith(t *testing.T, features mesh.Features) mesh.Record {
	t.Helper()
	opts := newBootstrapHost(t).start().meshOptions
	opts.Features, opts.FullState = features, nil
	m, err := mesh.New(opts)
	if err == nil {
		_, err = m.Append(oplog.Draft{Kind: oplog.KindName, Payload: []byte("x")})
	}
	if err != nil {
		t.Fatal(err)
	}
	self, _ := m.State().Host(opts.Identity.ID())
	return self.Record
}

func TestNearlyFullSubnetIsAnnounced(t *testing.T) {
	subnet := pfx("10.32.0.0/24")
	notice := func(used uint64, off bool, given string, owner mesh.Liveness) []report.Notice {
		v := numberedView(1, seededFacts(pfx(given)), owner)
		return v.spaceNotice(inputsOf(v), []ipam.Usage{{Subnet: subnet, Owned: 100, Used: used}}, off)
	}
	wantParts(t, "nearly full", notice(95, false, "10.32.0.0/26", mesh.Alive),
		"5 of its 100 addresses in 10.32.0.0/24", "remove unused containers", "not rmpeer")
	wantParts(t, "with a dead owner", notice(95, false, "10.32.0.0/26", mesh.Failed), "5 of its 100", "weft rmpeer")
	wantParts(t, "room left", notice(90, false, "10.32.0.0/26", mesh.Alive), "not addresses")
	wantParts(t, "without a range", notice(95, true, "10.32.0.0/26", mesh.Alive), "not addresses")

	// Doctor passes while the peers are stopped, but only if this host can still allocate.
	needsNoAction := func(used uint64, given string) bool {
		return report.IsSymptom(notice(used, false, given, mesh.Failed)[0], report.StoppedPeers)
	}
	wantEqual(t, "others own the subnet", needsNoAction(50, "10.32.0.0/24"), true)
	wantEqual(t, "and no address is free", needsNoAction(100, "10.32.0.0/24"), false)
	wantEqual(t, "this host has used its share", needsNoAction(95, "10.32.0.0/26"), false)
}

func TestSilentOwnerIsNotToBeRemoved(t *testing.T) {
	sp := newBootstrapHost(t).start()
	sp.opts.ID, sp.opts.Tunnels = peer.ID{1}, fakecore.Tunnels{Unresponsive: map[peer.ID]bool{{2}: true, {3}: true}}
	blockage := func(owner mesh.Liveness) blockage {
		return sp.ownersBlockage(numberedView(1, seededFacts(partOfIt), owner), []netip.Prefix{partOfIt})
	}
	wantParts(t, "silent", blockage(mesh.Alive), "host2", "weft status connections", "not rmpeer")
	wantParts(t, "absent", blockage(mesh.Failed), "host2", "reconnect that host", "weft rmpeer")
}

// A takeover that is decided, but does not fit into the new owner's oplog, could never complete.
func TestTakeoverThatDoesNotFitIsRefused(t *testing.T) {
	var blocks []netip.Prefix
	for i := range manyBlocks + 1 {
		blocks = append(blocks, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(32 + i>>8), byte(i), 0}), 25))
	}
	v, dead := numberedView(1, seededFacts(blocks...), mesh.Failed), ipam.HostID{2}
	wantParts(t, "status", v.blockNotices(inputsOf(v)), "host2", "owns 3001 separate ranges")
	wantParts(t, "a list of them", prefixList(blocks), " and 2969 more")

	v.State.Logs = map[peer.ID][]oplog.Entry{{1}: make([]oplog.Entry, maxLogToRemove-len(blocks))}
	if err := v.ownBudget().checkTakeover(dead); err != nil {
		t.Errorf("with just enough room: %v", err)
	}
	budget := v.ownBudget()
	budget.addTakeover(dead)
	if budget.canSpare(1) || !budget.fitsTakeover(dead) {
		t.Error("a pending takeover must keep its room, and count only once")
	}

	v.State.Logs[peer.ID{1}] = append(v.State.Logs[peer.ID{1}], oplog.Entry{})
	wantError(t, "one entry short", v.ownBudget().checkTakeover(dead), "only has room for 3000")
}

func TestSeniorityBeginsAgainAfterAnAbsence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p presence
		for _, others := range [][]mesh.Liveness{{mesh.Alive}, {mesh.Failed, mesh.Alive}, {mesh.Alive, mesh.Alive}} {
			p.recordLiveness(numberedView(1, nil, others...).State)
			time.Sleep(time.Second)
		}
		if p.compareSeniority(ipam.HostID{3}, ipam.HostID{2}) >= 0 {
			t.Error("a host that has just returned ranks before one that has stayed")
		}

		p.recordLiveness(numberedView(1, nil).State)
		if n := len(p.learnedAt) + len(p.lastUpAt) + len(p.reachableSince) + len(p.wasUp); n != 4 {
			t.Errorf("forgotten hosts are still tracked: %+v", p)
		}
	})
}
