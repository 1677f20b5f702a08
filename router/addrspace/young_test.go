package addrspace

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/api/report"
	"weft/dev/testenv"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/wire"
	"weft/router/payload"
)

// viewOfBase returns the view of a sole voter whose base has so many parts and takeovers.
func viewOfBase(parts, removals uint32) *ringView {
	self := ipam.HostID{1}
	wire := slices.Concat([]byte{1, 0, 1, 0, 0, 1}, self[:]) // see baseForm in package ipam
	wire = binary.BigEndian.AppendUint32(wire, removals)
	for i := range removals {
		wire = binary.BigEndian.AppendUint32(append(fmt.Appendf(wire, "%010d", i), self[:]...), 2*i+3)
	}
	wire = binary.BigEndian.AppendUint32(append(wire, 4), parts)
	for i := range parts {
		wire = binary.BigEndian.AppendUint32(append(wire, 28), 10<<24|32<<16|i<<4)
		wire = binary.BigEndian.AppendUint32(append(wire, self[:]...), 1+i%2)
	}

	v := ipam.Proposal{Op: ipam.OpBase, Hosts: []ipam.HostID{self}, Digest: sha256.Sum256(wire)}
	ballot := ipam.Ballot{Round: 1, By: self}
	vote := ipam.Vote{Instance: 1 << 16, Promised: ballot, Intent: v, Accepted: ballot, Value: v}
	facts := []ipam.Fact{{By: self, Kind: ipam.FactVote, Vote: vote}}
	pieces := slices.Collect(slices.Chunk(wire, ipam.MaxChunk))
	for i, piece := range pieces {
		chunk := ipam.Chunk{Of: v.Digest, Index: uint16(i), Count: uint16(len(pieces)), Bytes: piece}
		facts = append(facts, ipam.Fact{By: self, Kind: ipam.FactBase, Chunk: chunk})
	}
	return &ringView{
		State:  &mesh.State{},
		Folded: payload.Folded{Facts: facts},
		Ledger: newLastingLedger(self, self, netip.MustParsePrefix("10.32.0.0/12"), facts),
	}
}

// Many subnets make the base large, but a checkpoint would not shrink it. They only leave less room for removals.
func TestOnlyHistoryWearsMesh(t *testing.T) {
	for _, c := range []struct {
		parts, removals uint32
		worn            bool
	}{{17_000, 0, false}, {1, 12_000, false}, {1, 13_200, true}, {17_000, 10_000, true}} {
		b := viewOfBase(c.parts, c.removals)
		if b.Ledger.Base() == nil || b.isWorn(firstCheckpointAt) != c.worn {
			t.Errorf("%+v: a base of %d entries is worn: %v", c, b.Ledger.Base().Entries(), !c.worn)
		}
	}
}

// The 33rd removed voter makes the first checkpoint due, unless a member runs 0.11.0, which waits for 1,024.
func TestRemovedVotersThreshold(t *testing.T) {
	const previous, current = mesh.FeatureCheckpoint, mesh.FeatureCheckpoint | mesh.FeatureEarlyCheckpoint
	for _, c := range []struct {
		removed int
		member  mesh.Features
		want    bool
	}{{32, current, false}, {33, current, true}, {1023, previous, false}, {1024, previous, true}, {1024, 0, false}} {
		features := wire.TLV{Type: 16, Value: binary.LittleEndian.AppendUint16(nil, uint16(c.member))} // see package mesh
		b := viewOfBase(1, 0)
		b.State.Hosts = []mesh.Host{{Liveness: mesh.Alive, Record: mesh.Record{Ext: []wire.TLV{features}}}}
		b.formerVoters = c.removed
		b.worn = b.isWorn(firstCheckpointAt)
		if got := b.usesCheckpoints(); got != c.want {
			t.Errorf("%+v: the next base is a checkpoint: %v", c, got)
		}
	}
}

// All members are upgraded, and only a pending takeover holds up the first checkpoint. Status must not advise
// a new mesh.
//
//weft:stage ipam
func TestWornMeshWaitsForTakeover(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := lastingCluster(t, nil)
		h.previous = true
		server := h.oldFirstHost(100_000, removalsFor(baseRoom/2+10))
		h.previous = false
		early, late := h.working(time.Minute), h.working(24*time.Hour)
		time.Sleep(5 * time.Second)
		h.vanish(early)
		h.vanish(late)
		time.Sleep(2 * time.Minute)

		h.relaunch(server, false)
		time.Sleep(2 * time.Minute)
		if n := h.limitNotice(server); n.Code != report.NoticeLimitNear || strings.Contains(n.Hint, "new mesh") {
			t.Errorf("the notice is %q", n)
		}
		hint := h.limitNotice(server).Hint
		if !strings.Contains(hint, "("+early.name+"): ") || !strings.Contains(hint, "("+late.name+") may have") {
			t.Errorf("the hint does not name the takeover and the host that it waits for: %s", hint)
		}

		operator := &member{testSpace: &testSpace{Manager: server.Manager}}
		operator.rmpeer(t, hint)
		if !h.within(5*time.Minute, server.hasCheckpoint) {
			t.Fatalf("no checkpoint: %s", h.stats(server))
		}
		h.wantLimit(server, report.LimitRemovals, "", "")
	})
}

// Of two voters, one is off when the other is upgraded. Status names it, and its return is enough.
//
//weft:stage ipam
func TestWornMeshWaitsForQuorum(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := lastingCluster(t, nil)
		h.previous = true
		server := h.oldFirstHost(100_000, removalsFor(baseRoom/2+10))
		h.previous = false
		laptop := h.working(0)
		if !h.within(time.Hour, func() bool { return len(server.view().Ledger.Voters()) == 2 }) {
			t.Fatalf("the second host does not vote: %s", h.stats(server))
		}

		h.off(laptop)
		h.relaunch(server, false)
		h.wantLimit(server, report.LimitRemovals, report.NoticeLimitNear,
			"restart these voters, so that the mesh can drop its history: "+laptop.id.ID().String())
		if err := server.work(); err != nil {
			t.Error(err)
		}

		h.start(laptop, false)
		if !h.within(5*time.Minute, server.hasCheckpoint) {
			t.Fatalf("no checkpoint: %s", h.stats(server))
		}
		time.Sleep(time.Minute)
		h.wantLimit(server, report.LimitRemovals, "", "")
	})
}

// The price of the automatic step: the first host stays, but a voter that forces out the others needs the whole recent
// history as the proof of its own base. Its side is then worn, and its checkpoint would outrank the real mesh.
func TestForceCanWearMesh(t *testing.T) {
	var voters []ipam.HostID
	for n := range byte(10) {
		voters = append(voters, ipam.HostID{n + 1})
	}
	first, stale := voters[0], voters[9]
	facts := []ipam.Fact{{By: first, Kind: ipam.FactGrant, Grant: ipam.Seed(wholeRange, first)}}
	// Eight voters accept each decision.
	for i := range uint32(60) {
		ballot := ipam.Ballot{Round: 1, By: first}
		v := ipam.Proposal{Op: ipam.OpAdd, Hosts: voters}
		for _, by := range voters[:min(8, 1+8*i)] {
			vote := ipam.Vote{Instance: i + 1, Promised: ballot, Accepted: ballot, Value: v}
			if by == first {
				vote.Intent = v
			}
			facts = append(facts, ipam.Fact{By: by, Kind: ipam.FactVote, Vote: vote})
		}
	}
	view := func() *ringView {
		l := newLastingLedger(stale, first, wholeRange, facts)
		return &ringView{State: &mesh.State{}, Folded: payload.Folded{Facts: facts}, Ledger: l}
	}
	if view().isWorn(firstCheckpointAt) {
		t.Fatal("the real mesh is worn")
	}

	for _, o := range voters[:9] {
		facts = append(facts, view().Ledger.Force(o))
	}
	e := ipam.Inputs{
		Hosts:    voters,
		Start:    true,
		BaseAt:   factsPerBase,
		WasReset: func(ipam.HostID) bool { return false },
		Alive:    func(o ipam.HostID) bool { return o == stale },
		Dead:     func(o ipam.HostID) bool { return o != stale },
	}
	for range 20 {
		facts = append(facts, view().Ledger.Next(e)...)
	}
	if b := view(); !b.isWorn(firstCheckpointAt) {
		t.Errorf("the stale side has a proof of %d votes, and is not worn: update docs/limits.md", b.proofEntries())
	}
}
