package addrspace

import (
	"bytes"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/testenv"
	"weft/ipam"
	"weft/mesh/oplog"
	"weft/peer"
)

// announceNames appends about 40 KB to a host's oplog, so that a sync needs several messages for it.
func (h *cluster) announceNames(b *node) {
	h.t.Helper()
	name := oplog.Draft{Kind: oplog.KindName, Payload: bytes.Repeat([]byte{'n'}, 300)}
	if _, err := b.mesh.Append(slices.Repeat([]oplog.Draft{name}, 100)...); err != nil {
		h.t.Fatal(err)
	}
}

// sortLast gives a new host such a high ID that a sync sends its oplog after the others.
func (h *cluster) sortLast(b *node) {
	for b.id.ID().Compare(peer.ID{0xff, 0xc0}) < 0 {
		var err error
		if b.id, err = peer.NewIdentity(); err != nil {
			h.t.Fatal(err)
		}
	}
	b.addr = netip.MustParseAddr("192.168.0.1")
	b.control = peer.ControlAddr(h.secret.MeshID().Control(), b.id.ID())
	b.host = h.net.Host(b.name+"-last", b.addr, b.control)
}

// isolate partitions one host from all others.
func (h *cluster) isolate(b *node) {
	h.net.SetGate(func(src, dst netip.Addr) bool { return !b.has(src) && !b.has(dst) })
}

// The oplog of a former voter looks redundant until its first vote arrives. A host that receives it over a slow link
// must not forget it between two messages, or every sync would start over.
//
//weft:stage long-simulations
func TestSlowSyncDeliversFormerVoter(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(1)
		server, voter := h.live[0], h.add(0, h.sortLast)
		h.announceNames(voter)
		if err := voter.work(); err != nil {
			t.Fatal(err)
		}
		for voters := 2; voters <= 3; voters++ {
			if !h.within(5*time.Minute, func() bool { return len(server.view().Ledger.Voters()) == voters }) {
				t.Fatalf("want %d voters: %s", voters, h.stats(server))
			}
			if voters == 2 {
				if err := h.add(0).work(); err != nil {
					t.Fatal(err)
				}
			}
		}

		h.vanish(voter)
		// These hosts are removed later, so the voter is not expected back.
		for range maxAwaited {
			b := h.add(0)
			time.Sleep(2 * time.Second)
			h.vanish(b)
		}
		time.Sleep(2 * deadAfter)
		if _, err := server.RemoveDead(t.Context(), deadAfter, false); err != nil {
			t.Fatal(err)
		}
		h.age()
		if !server.knows(voter) || !server.IsRemoved(voter.id.ID()) {
			t.Fatalf("want the voter removed and known: %s", h.stats(server))
		}

		for _, b := range h.live {
			b.host.SetUplink(128 << 10)
		}
		newcomer := h.add(time.Minute)
		complete := func() bool {
			id := voter.id.ID()
			return len(newcomer.mesh.State().Logs[id]) == len(server.mesh.State().Logs[id])
		}
		if !h.within(2*time.Minute, complete) {
			t.Errorf("the new host lacks the oplog of the former voter, and has forgotten a host %d times",
				newcomer.mesh.Counters()["hosts_forgotten"])
		}
	})
}

// A forgotten host returns while one member is partitioned. One sync must give that member the whole oplog, although
// the first message has only entries that it has forgotten: the oplog may have acceptances that a takeover must see.
//
//weft:stage long-simulations
func TestOneSyncDeliversReturnedHost(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(3)
		server, away, worker := h.live[0], h.live[2], h.worker()
		id := worker.id.ID()
		h.announceNames(worker)
		time.Sleep(5 * time.Second)

		h.isolate(worker)
		h.live = h.live[:3]
		h.age()
		known := h.knownBy(worker)
		h.live = append(h.live, worker)
		if known > 0 {
			t.Fatalf("the worker is known by %d hosts", known)
		}

		h.isolate(away)
		if !h.within(2*time.Minute, func() bool { return !server.view().removed[ipam.HostID(id)] }) {
			t.Fatal("the worker does not return")
		}

		h.off(worker)
		time.Sleep(30 * time.Second)
		h.net.SetGate(nil)
		if err := away.mesh.Sync(t.Context(), server.id.ID()); err != nil {
			t.Fatal(err)
		}
		if got, want := len(away.mesh.State().Logs[id]), len(server.mesh.State().Logs[id]); got != want {
			t.Errorf("after a complete sync, the member has %d of the worker's %d entries", got, want)
		}
	})
}
