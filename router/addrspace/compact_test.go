package addrspace

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/oplogtest"
	"weft/dev/simnet"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
	"weft/router/payload"
)

// churn has n hosts join and leave, each holding part of this host's space for a while.
func (f *testHost) churn(sp *testSpace, n int) {
	f.t.Helper()
	self := ipam.HostID(f.id.ID())
	for range n {
		v := oplogtest.New(f.t, f.secret)
		g := ipam.Grant{Prefix: pfx("10.40.0.0/13"), From: self, To: ipam.HostID(v.ID.ID()), Version: f.visits + 2}
		p, err := payload.EncodeGrant(g)
		sp.appendFact(f.t, p, err)
		back := ipam.Grant{Prefix: g.Prefix, From: g.To, To: self, Version: f.visits + 3}
		sp.appendFact(f.t, payload.EncodeCarried(v.ID.Public(), v.Grant(f.t, back)), nil)
		f.visits += 2
	}
}

// After hundreds of hosts have joined and left, the compacted oplog holds only the base and the latest ones, and
// ownership is unchanged.
func TestCompactionAfterChurn(t *testing.T) {
	host := newBootstrapHost(t)
	sp := host.start()
	self := ipam.HostID(host.id.ID())
	sp.seed(t)
	said := func() int { return countRingEntries(sp.mesh.State()) }
	speak := func() {
		t.Helper()
		for range 20 {
			for _, err := range sp.AppendPendingFacts() {
				t.Fatal(err)
			}
			sp.proposer.nextBallotAt = time.Time{}
		}
	}
	owned := func() string {
		t.Helper()
		b, err := sp.currentRing()
		if err != nil {
			t.Fatal(err)
		}
		return ipam.HostID(host.id.ID()).String() + " " + fmt.Sprint(b.Ledger.Ring().Owned(self)) + " " + fmt.Sprint(b.Ledger.Usable())
	}

	host.churn(sp, longLog/2-20)
	speak()
	if b, _ := sp.currentRing(); b.Ledger.Base() != nil {
		t.Error("a short oplog has a base")
	}

	want := owned()
	for round := range 3 {
		host.churn(sp, longLog/2)
		before := said()
		speak()
		b, err := sp.currentRing()
		if err != nil || b.Ledger.Base() == nil {
			t.Fatalf("no base was decided: %v", err)
		}
		if got := said(); got < before || got > before+minObsolete {
			t.Errorf("round %d: %d entries, then %d: a base is decided once", round, before, got)
		}

		sp = host.restart(sp, func() {})
		// This opens the epoch.
		host.churn(sp, 1)
		if got := said(); got > 16 {
			t.Errorf("round %d: %d IPAM entries after a base", round, got)
		}
		if got := owned(); got != want {
			t.Errorf("round %d: it owns %s, before %s", round, got, want)
		}
	}
}

// Three hosts decide a base, and one that did not vote for it compacts its oplog. A joining host computes the same
// ring from that oplog alone, even after the others have left and their oplogs are deleted.
func TestCompactedOplogProvesBase(t *testing.T) {
	meshSecret := secret.New()
	a, b, c := oplogtest.New(t, meshSecret), oplogtest.New(t, meshSecret), oplogtest.New(t, meshSecret)
	whole := pfx("10.32.0.0/12")
	logs := map[peer.ID][]oplog.Entry{}
	hosts := map[peer.ID]mesh.Host{}
	for _, x := range []*oplogtest.Signer{a, b, c} {
		hosts[x.ID.ID()] = mesh.Host{ID: x.ID.ID(), Record: mesh.Record{Identity: x.ID.Public()}, Liveness: mesh.Alive}
	}
	ringOf := func(x peer.ID, logs map[peer.ID][]oplog.Entry) *ringView {
		st := &mesh.State{Self: x, Genesis: mesh.Genesis{Creator: a.ID.ID(), Nonce: 7, Range: whole, Subnet: whole}, Logs: logs}
		for _, id := range slices.SortedFunc(maps.Keys(hosts), peer.ID.Compare) {
			st.Hosts = append(st.Hosts, hosts[id])
		}
		return viewOf(st, meshSecret)
	}
	write := func(x *oplogtest.Signer, body []byte, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		logs[x.ID.ID()] = append(logs[x.ID.ID()], x.Entry(t, oplog.KindIPAM, body))
	}
	talk := func(baseAt int, who ...*oplogtest.Signer) {
		t.Helper()
		for range 30 {
			for _, x := range who {
				ring := ringOf(x.ID.ID(), logs)
				e := ipam.Inputs{
					Alive:    func(ipam.HostID) bool { return true },
					Dead:     func(ipam.HostID) bool { return false },
					WasReset: func(ipam.HostID) bool { return false },
					Start:    true,
					BaseAt:   baseAt,
				}
				for _, h := range ring.State.Hosts {
					e.Hosts = append(e.Hosts, ipam.HostID(h.ID))
				}
				for _, f := range ring.Ledger.Next(e) {
					p, err := payload.EncodeFact(f)
					write(x, p, err)
				}
			}
		}
	}

	p, err := payload.EncodeGrant(ipam.Seed(whole, ipam.HostID(a.ID.ID())))
	write(a, p, err)
	give := func(from, to *oplogtest.Signer, prefix string, version uint32) {
		t.Helper()
		g := ipam.Grant{Prefix: pfx(prefix), From: ipam.HostID(from.ID.ID()), To: ipam.HostID(to.ID.ID()), Version: version}
		p, err := payload.EncodeGrant(g)
		write(from, p, err)
		write(to, payload.EncodeCarried(from.ID.Public(), logs[from.ID.ID()][len(logs[from.ID.ID()])-1]), nil)
	}
	give(a, b, "10.40.0.0/13", 2)
	talk(0, a, b)
	// One prefix goes back and forth.
	for v := uint32(3); v < 3+minObsolete; v += 2 {
		give(b, c, "10.44.0.0/14", v)
		give(c, b, "10.44.0.0/14", v+1)
	}
	give(b, c, "10.46.0.0/15", 3+minObsolete)
	if es := ringOf(c.ID.ID(), logs).Ledger.Voters(); len(es) != 2 {
		t.Fatalf("voters = %v, want two", es)
	}

	talk(1, a, b)
	ring := ringOf(c.ID.ID(), logs)
	if ring.Ledger.Base() == nil {
		t.Fatal("the hosts did not decide a base")
	}
	want := fmt.Sprint(ring.Ledger.Ring().Blocks(), ring.Ledger.Voters())
	// Only the last grant and its acceptance need copies.
	if ps := ring.ownershipProofs([]netip.Prefix{pfx("10.44.0.0/14")}, peer.ID{9}, peer.ID{}); len(ps) > 2 {
		t.Errorf("the proof of the base needs %d copies", len(ps))
	}

	copies, ok := ring.missingBaseProofs()
	// At least two votes and the base are missing.
	if !ok || len(copies) < 3 {
		t.Fatalf("missingBaseProofs returned %d copies, %v; want at least 3", len(copies), ok)
	}
	for _, d := range copies {
		write(c, d.Payload, nil)
	}
	ring = ringOf(c.ID.ID(), logs)
	if missing, ok := ring.missingBaseProofs(); !ok || len(missing) > 0 {
		t.Errorf("missingBaseProofs returned %d copies, %v after they were written; want none", len(missing), ok)
	}

	kept := slices.DeleteFunc(slices.Clone(logs[c.ID.ID()]), func(e oplog.Entry) bool {
		src, err := payload.ParseFact(c.ID.ID(), e, meshSecret.MeshID())
		return err == nil && ring.Ledger.Obsolete(src.Fact)
	})
	if n := len(logs[c.ID.ID()]); len(kept) > len(copies)+4 || len(kept) >= n {
		t.Errorf("%d of %d entries are kept, %d copies", len(kept), n, len(copies))
	}

	logs[c.ID.ID()] = kept
	alone := map[peer.ID][]oplog.Entry{c.ID.ID(): kept}
	for what, ls := range map[string]map[peer.ID][]oplog.Entry{"all logs": logs, "its log alone": alone} {
		n := ringOf(peer.ID{9}, ls).Ledger
		if got := fmt.Sprint(n.Ring().Blocks(), n.Voters()); got != want {
			t.Errorf("a newcomer that has %s sees %s, want %s", what, got, want)
		}
	}

	delete(hosts, a.ID.ID())
	delete(logs, c.ID.ID())
	ring = ringOf(b.ID.ID(), logs)
	if _, ok := ring.missingBaseProofs(); ok {
		t.Error("a vote can be copied without its signer's key")
	}
}

// A running host compacts its oplog automatically, once, and keeps working.
func TestRunningHostCompacts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := newBootstrapHost(t)
		sp := host.startOn(simnet.New(1), netip.MustParseAddr("192.168.1.1"))
		synctest.Wait()
		epoch := func() uint64 { return sp.mesh.State().Logs[host.id.ID()][0].Epoch }
		pass := func(n int) {
			t.Helper()
			for range n {
				for _, err := range sp.AppendPendingFacts() {
					t.Fatal(err)
				}
				sp.proposer.nextBallotAt = time.Time{}
				synctest.Wait()
			}
		}

		host.churn(sp, longLog)
		before := epoch()
		pass(20)
		if n := countRingEntries(sp.mesh.State()); n > 16 || epoch() == before {
			t.Errorf("%d IPAM entries, in a new epoch: %v", n, epoch() != before)
		}

		shorter := epoch()
		host.churn(sp, longLog)
		pass(20)
		if n := countRingEntries(sp.mesh.State()); n < longLog || epoch() != shorter {
			t.Errorf("within the pause: %d entries, in a new epoch: %v", n, epoch() != shorter)
		}

		time.Sleep(compactInterval)
		pass(3)
		if n := countRingEntries(sp.mesh.State()); n > 16 || epoch() == shorter {
			t.Errorf("after the pause: %d entries, in a new epoch: %v", n, epoch() != shorter)
		}
	})
}

// The cases are the rows in the comment of compactOplog, and their boundaries.
func TestWhenOplogIsCompacted(t *testing.T) {
	const (
		own       = iota // the vote that proves the base is in this host's oplog
		elsewhere        // it must be copied
		unsigned         // it cannot be copied
	)

	host := newBootstrapHost(t)
	sp := host.start()
	sp.seed(t)
	withoutBase, _ := sp.currentRing()
	env := sp.env(withoutBase)
	env.Start, env.BaseAt = true, 1
	if errs := sp.appendNext(withoutBase, env); len(errs) > 0 {
		t.Fatal(errs)
	}
	withBase, _ := sp.currentRing()
	base := withBase.Ledger.Base().Instance

	isVote := func(s payload.Source) bool { return s.Fact.Kind == ipam.FactVote }
	seed, vote := withBase.Folded.Source[0], withBase.Folded.Source[slices.IndexFunc(withBase.Folded.Source, isVote)]
	voteCopy, err := payload.ParseFact(peer.ID{9}, oplog.Entry{Payload: payload.EncodeKept(host.id.Public(), vote.Entry)}, sp.opts.MeshID)
	if err != nil {
		t.Fatal(err)
	}
	voteWithoutKey := voteCopy
	voteWithoutKey.Key = []byte{}
	votes := map[int]payload.Source{own: vote, elsewhere: voteCopy, unsigned: voteWithoutKey}

	for name, tc := range map[string]struct {
		noBase            bool
		entries, obsolete int
		proof             int
		since             time.Duration // the last compaction; 0: there was none
		sameBase          bool          // that compaction was for the current base
		wantCopies        int
		wantEpoch         bool
	}{
		"no base":                  {noBase: true, entries: urgentLog, obsolete: maxBatch},
		"short oplog":              {entries: longLog, obsolete: minObsolete},
		"little to drop":           {entries: longLog + 1, obsolete: minObsolete - 1},
		"the proof is missing":     {entries: baseRoom + minObsolete - 1, obsolete: minObsolete, proof: elsewhere, wantCopies: 1},
		"the proof does not fit":   {entries: baseRoom + minObsolete, obsolete: minObsolete, proof: elsewhere},
		"the proof has no key":     {entries: longLog + 1, obsolete: minObsolete, proof: unsigned},
		"first compaction":         {entries: longLog + 1, obsolete: minObsolete, wantEpoch: true},
		"large, with its proof":    {entries: baseRoom + 2*minObsolete, obsolete: minObsolete, wantEpoch: true},
		"after the interval":       {entries: longLog + 1, obsolete: minObsolete, since: compactInterval, sameBase: true, wantEpoch: true},
		"urgent":                   {entries: urgentLog, obsolete: maxBatch, since: time.Second, wantEpoch: true},
		"too short to be urgent":   {entries: urgentLog - 1, obsolete: maxBatch, since: time.Second},
		"urgent, but gains little": {entries: urgentLog, obsolete: maxBatch - 1, since: time.Second},
		"urgent again":             {entries: urgentLog, obsolete: maxBatch, since: time.Second, sameBase: true},
	} {
		ring, state := *withBase, *withBase.State
		if tc.noBase {
			ring.Ledger = withoutBase.Ledger
		}
		padding := slices.Repeat([]oplog.Entry{{Kind: oplog.KindIPAM}}, tc.entries-countRingEntries(&state))
		state.Logs = map[peer.ID][]oplog.Entry{state.Self: slices.Concat(state.Logs[state.Self], padding)}
		ring.State = &state
		ring.Folded.Source = append(slices.Repeat([]payload.Source{seed}, tc.obsolete), votes[tc.proof])

		sp.compactedAt, sp.compactedBase = time.Time{}, 0
		if tc.since > 0 {
			sp.compactedAt = time.Now().Add(-tc.since)
		}
		if tc.sameBase {
			sp.compactedBase = base
		}
		before := sp.compactedAt

		copies := sp.compactOplog(&ring)
		opened := !sp.compactedAt.Equal(before) && sp.compactedBase == base
		if len(copies) != tc.wantCopies || opened != tc.wantEpoch {
			t.Errorf("%s: %d copies, new epoch %v; want %d, %v", name, len(copies), opened, tc.wantCopies, tc.wantEpoch)
		}
	}
}
