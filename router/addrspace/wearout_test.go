package addrspace

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/dev/simnet"
	"weft/dev/testenv"
	"weft/ipam"
	"weft/mesh/oplog"
	"weft/router/payload"
)

// These simulations reach each limit by writing a synthetic history, which leaves the mesh only a little room. The
// limit of hosts needs the router, so its test is TestFullMesh in package integration.

// write appends facts to a host's oplog.
func (h *cluster) write(b *node, facts []ipam.Fact) {
	var ds []oplog.Draft
	for _, f := range facts {
		f.By = ipam.HostID(b.opts.ID)
		p, err := payload.EncodeFact(f)
		if err != nil {
			h.t.Fatal(err)
		}
		ds = append(ds, oplog.Draft{Kind: oplog.KindIPAM, Payload: p})
	}
	if _, err := b.mesh.Append(ds...); err != nil {
		h.t.Fatal(err)
	}
}

// decision is the vote by which a sole voter decides an instance.
func decision(b *node, instance uint32, v ipam.Proposal) ipam.Fact {
	ballot := ipam.Ballot{Round: 1, By: ipam.HostID(b.opts.ID)}
	vote := ipam.Vote{Instance: instance, Promised: ballot, Intent: v, Accepted: ballot, Value: v}
	return ipam.Fact{Kind: ipam.FactVote, Vote: vote}
}

// idleDecisions has a sole voter make n decisions that change nothing.
func (h *cluster) idleDecisions(b *node, n int) {
	var facts []ipam.Fact
	first := b.view().Ledger.Instance()
	same := ipam.Proposal{Op: ipam.OpAdd, Hosts: []ipam.HostID{ipam.HostID(b.opts.ID)}}
	for i := range uint32(n) {
		facts = append(facts, decision(b, first+i, same))
	}
	h.write(b, facts)
}

// oldFirstHost creates a mesh whose base was decided in the given instance, and lists so many removed hosts.
func (h *cluster) oldFirstHost(instance, removals uint32) *node {
	h.permanent(1)
	first := h.live[0]
	self := first.opts.ID[:]

	wire := binary.BigEndian.AppendUint32([]byte{1}, instance) // see baseForm in package ipam
	wire = append(append(wire, 1), self...)
	wire = binary.BigEndian.AppendUint32(wire, removals)
	for i := range removals {
		wire = append(fmt.Appendf(wire, "%010d", i), self...)
		wire = binary.BigEndian.AppendUint32(wire, 2*i+3)
	}
	wire = append(wire, 4, 0, 0, 0, 1, byte(wholeRange.Bits()))
	wire = slices.Concat(wire, wholeRange.Addr().AsSlice(), self, []byte{0, 0, 0, 1})

	base := ipam.Proposal{Op: ipam.OpBase, Hosts: []ipam.HostID{ipam.HostID(self)}, Digest: sha256.Sum256(wire)}
	facts := []ipam.Fact{decision(first, instance, base)}
	pieces := slices.Collect(slices.Chunk(wire, ipam.MaxChunk))
	for i, piece := range pieces {
		chunk := ipam.Chunk{Of: base.Digest, Index: uint16(i), Count: uint16(len(pieces)), Bytes: piece}
		facts = append(facts, ipam.Fact{Kind: ipam.FactBase, Chunk: chunk})
	}

	h.write(first, facts)
	if got := first.view().Ledger.Instance(); got != instance+1 {
		h.t.Fatalf("the synthetic base leads to instance %d", got)
	}
	return first
}

// limitNotice returns a host's only notice about a limit, or the zero Notice.
func (h *cluster) limitNotice(b *node) (found report.Notice) {
	h.t.Helper()
	codes := []report.NoticeCode{
		report.NoticeLimitNear, report.NoticeLimitReached, report.NoticeRingNearlyFull, report.NoticeRemovalPaused,
	}
	for _, n := range b.Notices(func(s string) string { return s }, reattach) {
		if !slices.Contains(codes, n.Code) {
			continue
		}
		if found.Code != "" {
			h.t.Errorf("%s has two notices: %v and %v", b.name, found, n)
		}
		found = n
	}
	return found
}

// wantLimit checks a host's notice, and that its report agrees with it.
func (h *cluster) wantLimit(b *node, name string, code report.NoticeCode, text string) {
	h.t.Helper()
	if n := h.limitNotice(b); n.Code != code || !strings.Contains(n.String(), text) {
		h.t.Fatalf("%s has the notice %q (%v), want %q with %q: %s", b.name, n.Code, n, code, text, h.stats(b))
	}

	limits := b.Report().Limits
	l := limits[slices.IndexFunc(limits, func(l report.Limit) bool { return l.Name == name })]
	stopped := code == report.NoticeLimitReached || code == report.NoticeRemovalPaused
	if (2*l.Used >= l.Max) != (code != "") || (l.Used >= l.Max) != stopped {
		h.t.Errorf("%s reports %+v beside the notice %q", b.name, l, code)
	}
}

// working adds a host with workloads.
func (h *cluster) working(ephemeral time.Duration) *node {
	h.t.Helper()
	b := h.add(ephemeral)
	if err := b.work(); err != nil {
		h.t.Fatal(err)
	}
	return b
}

// keepsWorking checks that every host still owns its workloads' addresses, and allocates another one.
func (h *cluster) keepsWorking() {
	h.t.Helper()
	h.check()
	for _, b := range h.live {
		b.mu.Lock()
		held := len(b.alloc.All())
		b.mu.Unlock()
		if lostAllocs := b.UnusableAddrs().Lost; len(lostAllocs) > 0 || held < 3 {
			h.t.Errorf("%s holds %d addresses, and has lost %v", b.name, held, lostAllocs)
		}

		ctx, cancel := context.WithTimeout(h.t.Context(), time.Minute)
		_, _, err := b.allocate(ctx, fmt.Sprint("further", held), wholeRange)
		cancel()
		if err != nil {
			h.t.Errorf("%s allocates no address: %s", b.name, api.Describe(err))
		}
	}
}

// leaves resets a host, and reports whether another host has confirmed that it took the addresses. The reset must
// begin without --force. From then on, the router only warns about errors.
func (h *cluster) leaves(b *node) (handedOver bool) {
	h.t.Helper()
	sp := b.Manager
	err := h.reset(b)
	if left := sp.Report().RangesToHandOver; left > 0 {
		h.t.Errorf("the reset of %s stalls with %d ranges, so the router would stay a member", b.name, left)
	}
	if slices.Contains(h.live, b) {
		h.t.Fatalf("%s cannot be reset: %s", b.name, api.Describe(err))
	}

	time.Sleep(time.Minute)
	h.keepsWorking()
	return err == nil
}

// isRemovedAutomatically has a worker vanish, and reports whether its addresses return.
func (h *cluster) isRemovedAutomatically(worker *node) bool {
	id := ipam.HostID(worker.opts.ID)
	time.Sleep(5 * time.Second)
	h.vanish(worker)
	return h.within(3*time.Minute, func() bool { return len(h.live[0].view().Ledger.Ring().Owned(id)) == 0 })
}

// While takeovers wait for a dead host, the history cannot be compacted. The notice's command restarts the removals.
func TestPastBacklogLimit(t *testing.T) {
	testenv.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(1)
		first := h.live[0]
		early, late, leaver := h.working(time.Minute), h.working(10*time.Minute), h.working(time.Hour)
		time.Sleep(5 * time.Second)
		h.vanish(early)
		h.vanish(late)
		time.Sleep(3 * time.Minute)
		h.wantLimit(first, report.LimitBacklog, "", "")

		h.idleDecisions(first, maxLogToAccept/2)
		h.wantLimit(first, report.LimitBacklog, report.NoticeRingNearlyFull, "weft rmpeer "+late.name)

		h.idleDecisions(first, maxLogToAccept/2)
		time.Sleep(15 * time.Minute)
		for _, b := range h.live {
			h.wantLimit(b, report.LimitBacklog, report.NoticeRemovalPaused, "weft rmpeer "+late.name)
		}
		if first.view().removed[ipam.HostID(late.id.ID())] {
			t.Fatal("automatic removal has not paused")
		}
		h.keepsWorking()
		if h.leaves(leaver) {
			t.Error("a host with a full oplog has accepted address space")
		}

		operator := &member{testSpace: &testSpace{Manager: first.Manager}}
		operator.rmpeer(t, h.limitNotice(first).Hint)
		time.Sleep(compactInterval + time.Minute)
		h.wantLimit(first, report.LimitBacklog, "", "")
		if !h.isRemovedAutomatically(h.working(time.Minute)) {
			t.Errorf("automatic removal has not restarted: %s", h.stats(first))
		}
		if l := first.view().Ledger; len(first.Report().Owners) != 1 || len(l.UnacceptedGrants()) > 0 {
			t.Errorf("the last host can use only %v", l.Usable())
		}
	})
}

// removalsFor returns how many removed hosts make a base of so many entries.
func removalsFor(entries int) uint32 { return uint32(entries * ipam.MaxChunk / 24) }

// A large base leaves little room for new facts. The next base must come before that room is used up.
//
//weft:stage ipam
func TestLargeBaseIsReplacedInTime(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		first := h.oldFirstHost(100_000, removalsFor(baseRoom*3/4))
		h.wantLimit(first, report.LimitRemovals, report.NoticeLimitNear, "weft reset")

		h.idleDecisions(first, maxLogToAccept-countRingEntries(first.mesh.State()))
		time.Sleep(compactInterval + time.Minute)
		if !h.isRemovedAutomatically(h.working(time.Minute)) {
			t.Errorf("automatic removal has stopped before the limit: %s", h.stats(first))
		}
	})
}

//weft:stage ipam
func TestPastRemovalsLimit(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		first := h.oldFirstHost(100_000, removalsFor(maxLogToAccept))
		worker, leaver := h.working(time.Minute), h.working(time.Minute)
		for _, b := range h.live {
			h.wantLimit(b, report.LimitRemovals, report.NoticeLimitReached, "new mesh")
		}

		if h.isRemovedAutomatically(worker) {
			t.Error("automatic removal has not stopped")
		}
		if _, err := first.RemovePeer(t.Context(), worker.name, false); err != nil {
			t.Errorf("weft rmpeer: %s", api.Describe(err))
		}

		h.keepsWorking()
		if h.leaves(leaver) {
			t.Error("a host with a full oplog has accepted address space")
		}
	})
}

// The first host makes many decisions, and is then replaced. If it stays instead, their votes are not needed.
//
//weft:stage ipam
func TestPastVoterChangesLimit(t *testing.T) {
	testenv.Long(t)
	for _, tc := range []struct {
		name      string
		decisions int
		stays     bool
		code      report.NoticeCode
	}{
		{"half", baseRoom / 2, false, report.NoticeLimitNear},
		{"past", baseRoom, false, report.NoticeLimitReached},
		{"the first host stays", baseRoom, true, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newCluster(t)
				h.permanent(1)
				first := h.live[0]
				// A pending takeover keeps the first host from endorsing a base.
				early, late := h.working(time.Minute), h.working(24*time.Hour)
				time.Sleep(5 * time.Second)
				h.vanish(early)
				h.vanish(late)
				time.Sleep(2 * time.Minute)
				h.idleDecisions(first, tc.decisions)
				second, third := h.working(0), h.working(0)
				if !h.within(time.Hour, func() bool { return len(first.view().Ledger.Voters()) == 3 }) {
					t.Fatalf("the new hosts do not vote: %s", h.stats(first))
				}

				// A voter that learns of a decision first does not vote, so let the first host hear of each ballot
				// first.
				h.net.SetLink(second.host, third.host, simnet.Link{Delay: 200 * time.Millisecond})
				h.net.SetLink(third.host, second.host, simnet.Link{Delay: 200 * time.Millisecond})
				if !tc.stays {
					h.vanish(first)
					time.Sleep(2 * deadAfter)
				}
				if out, err := second.RemoveDead(t.Context(), time.Minute, false); err != nil || out.Error != "" {
					t.Fatalf("weft rmpeer --dead: %v %+v", err, out)
				}
				time.Sleep(compactInterval + time.Minute)

				h.idleFacts(second, maxLogToAccept)
				time.Sleep(compactInterval + time.Minute)
				h.wantLimit(third, report.LimitVoterChanges, tc.code, "")
				if proof := third.view().proofEntries(); tc.stays && proof > 3 {
					t.Errorf("the proof has %d votes although the first host stays", proof)
				}

				h.keepsWorking()
				works := tc.code != report.NoticeLimitReached
				if compacted := countRingEntries(second.mesh.State()) < maxLogToAccept; compacted != works {
					t.Errorf("the oplog is compacted: %v: %s", compacted, h.stats(second))
				}
				if handedOver := h.leaves(third); handedOver != works {
					t.Errorf("the reset has handed the addresses over: %v", handedOver)
				}
			})
		})
	}
}

// idleFacts lengthens a voter's oplog by n entries that change nothing.
func (h *cluster) idleFacts(b *node, n int) {
	var facts []ipam.Fact
	for i := range uint32(n) {
		facts = append(facts, ipam.Fact{Kind: ipam.FactCandidacy, Serial: 2*i + 1})
	}
	h.write(b, facts)
}

func TestPastDecisionsLimit(t *testing.T) {
	testenv.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		first := h.oldFirstHost(ipam.MaxInstance-2, 0)
		h.wantLimit(first, report.LimitDecisions, report.NoticeLimitNear, "262140 of at most 262142 decisions")

		voter := h.working(0)
		if !h.within(time.Hour, func() bool { return len(first.view().Ledger.Voters()) == 2 }) {
			t.Fatalf("the second host does not vote: %s", h.stats(first))
		}
		if !h.isRemovedAutomatically(h.working(time.Minute)) {
			t.Fatalf("the last decision is not made: %s", h.stats(first))
		}

		worker, leaver := h.working(time.Minute), h.working(time.Minute)
		for _, b := range h.live {
			h.wantLimit(b, report.LimitDecisions, report.NoticeLimitReached, "new mesh")
		}
		if h.isRemovedAutomatically(worker) {
			t.Error("automatic removal has not stopped")
		}

		for _, force := range []bool{false, true} {
			_, err := first.RemovePeer(t.Context(), worker.name, force)
			if err == nil || !strings.Contains(api.Describe(err), "new mesh") {
				t.Errorf("weft rmpeer --force=%v: %v, want the advice to create a new mesh", force, err)
			}
		}

		h.keepsWorking()
		if !h.leaves(leaver) || !h.leaves(voter) {
			t.Error("a reset has not handed the addresses over")
		}
	})
}
