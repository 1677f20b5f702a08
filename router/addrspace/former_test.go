package addrspace

import (
	"slices"
	"testing"
	"time"

	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
)

// A host of release 0.5.0 or earlier has no features. It holds its subnets after its removal, and as a member it stops
// all forgetting but that of hosts whose oplogs the others have deleted already.
func TestOlderHostsLimitForgetting(t *testing.T) {
	removed, evicted, reset, tombstone := peer.ID{1}, peer.ID{2}, peer.ID{3}, peer.ID{4}
	ring := &ringView{
		State: &mesh.State{Hosts: []mesh.Host{
			{ID: removed, Liveness: mesh.Failed},
			{ID: evicted, Liveness: mesh.Evicted},
			{ID: reset, WasReset: true},
			{ID: tombstone, WasReset: true},
		}},
		Ledger:  newLedger(ipam.HostID{9}, ipam.HostID{9}, wholeRange, nil),
		Folded:  payload.Folded{Gone: map[peer.ID]bool{reset: true}},
		removed: map[ipam.HostID]bool{ipam.HostID(removed): true, ipam.HostID(evicted): true},
	}
	if got := ring.formerHosts(); !slices.Equal(got, []ipam.HostID{{2}, {3}, {4}}) {
		t.Errorf("formerHosts = %v, want all but the removed host", got)
	}

	ring.State.Hosts = append(ring.State.Hosts, mesh.Host{ID: peer.ID{5}, Liveness: mesh.Alive})
	if got := ring.formerHosts(); !slices.Equal(got, []ipam.HostID{{4}}) {
		t.Errorf("beside an older member, formerHosts = %v, want only the tombstone", got)
	}
}

// grantedTo returns the view of a host that has granted space to another.
func grantedTo(sp *testSpace, to peer.ID, hosts ...mesh.Host) *ringView {
	self := ipam.HostID(sp.opts.ID)
	return sp.setView(hosts, self, wholeRange, []ipam.Fact{
		{By: self, Kind: ipam.FactGrant, Grant: ipam.Seed(wholeRange, self)},
		{By: self, Kind: ipam.FactGrant, Grant: ipam.Grant{Prefix: partOfIt, From: self, To: ipam.HostID(to), Version: 2}},
	})
}

func TestHalfJoined(t *testing.T) {
	vanished, owner, met, logged, recent := peer.ID{1}, peer.ID{2}, peer.ID{3}, peer.ID{4}, peer.ID{5}
	ring := grantedTo(joined(t), owner, mesh.Host{ID: vanished}, mesh.Host{ID: owner}, mesh.Host{ID: met}, mesh.Host{ID: logged}, mesh.Host{ID: recent})
	ring.State.Logs = map[peer.ID][]oplog.Entry{logged: {{}}}
	began := time.Now().Add(-time.Hour)
	p := presence{startedAt: began, lastUpAt: map[peer.ID]time.Time{met: began}, learnedAt: map[peer.ID]time.Time{recent: time.Now()}}
	if got := p.halfJoinedHosts(ring); !slices.Equal(got, []peer.ID{vanished}) {
		t.Errorf("halfJoined = %v, want %v", got, vanished)
	}
}

// A grant to a reset host may arrive after the voters have forgotten that host. They must still be able to remove it.
func TestForgottenOwnerCanBeRemoved(t *testing.T) {
	sp := joined(t)
	owner := peer.ID{1}
	unknown := peer.ID{2}
	sp.presence.startedAt = time.Now().Add(-time.Hour)
	grantedTo(sp, owner)
	if err := sp.proposeFor(peer.ID{3}, owner[:]); err != nil {
		t.Errorf("the removal of the owner is not proposed: %v", err)
	}
	if err := sp.proposeFor(peer.ID{3}, unknown[:]); err == nil {
		t.Error("the removal of an unknown host is proposed")
	}
}
