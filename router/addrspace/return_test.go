package addrspace

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/dev/testenv"
	"weft/ipam"
)

// worker adds an ephemeral host with workloads.
func (h *cluster) worker() *node {
	h.t.Helper()
	w := h.add(time.Minute)
	if err := w.work(); err != nil {
		h.t.Fatal(err)
	}
	time.Sleep(2 * time.Second)
	return w
}

// reclaims fails unless the addresses of a worker that vanishes now come back.
func (h *cluster) reclaims() {
	h.t.Helper()
	w := h.worker()
	h.vanish(w)
	owned := func() []netip.Prefix { return h.live[0].view().Ledger.Ring().Owned(ipam.HostID(w.id.ID())) }
	if !h.within(15*time.Minute, func() bool { return len(owned()) == 0 }) {
		h.t.Errorf("a vanished worker still owns %v; notices: %q", owned(),
			h.firstVoter().noticeTexts(func(s string) string { return s }))
	}
}

// A voter is off for minutes, while a worker that it knows is reset and a base is decided. It must not wait for that
// worker.
//
//weft:stage long-simulations
func TestVoterMissesReset(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(3)
		w := h.worker()
		sleeper := h.firstVoter()
		time.Sleep(5 * time.Second)

		h.off(sleeper)
		time.Sleep(20 * time.Second)
		if err := h.reset(w); err != nil {
			t.Fatal(err)
		}
		h.age()
		// A host is not forgotten so soon after a session.
		time.Sleep(deadAfter)
		if h.knownBy(w) > 0 || !h.live[0].mesh.IsForgotten(w.id.ID()) {
			t.Fatal("the worker is not forgotten")
		}

		// An older member stops all other forgetting.
		h.add(0, func(b *node) { b.old = true })
		h.start(sleeper, false)
		time.Sleep(30 * time.Second)
		h.reclaims()
	})
}

// A host loses power after it has deleted the oplog of a reset host, and before it has deleted the record.
//
//weft:stage long-simulations
func TestCrashWhileForgetting(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(3)
		w := h.worker()
		first := h.firstVoter()
		key := "peer/" + w.id.ID().String()
		stored, err := first.file.Load("mesh")
		if err != nil || stored[key] == nil {
			t.Fatalf("no record: %v", err)
		}

		if err := h.reset(w); err != nil {
			t.Fatal(err)
		}
		h.age()
		// A host is not forgotten so soon after a session.
		time.Sleep(deadAfter)
		if first.knows(w) {
			t.Fatal("the worker is not forgotten")
		}

		if err := first.file.Apply("mesh", map[string][]byte{key: stored[key]}, nil); err != nil {
			t.Fatal(err)
		}
		h.off(first)
		h.start(first, false)
		time.Sleep(30 * time.Second)
		h.reclaims()
	})
}

// A rotation locks a forgotten host out, even if the keyring of a host that had not forgotten it has listed it.
//
//weft:stage long-simulations
func TestRotationLocksOutForgottenHost(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(3)
		server, away, stolen := h.live[0], h.live[2], h.worker()

		h.off(stolen)
		time.Sleep(3 * deadAfter)
		h.net.SetGate(func(src, dst netip.Addr) bool { return !away.has(src) && !away.has(dst) })
		time.Sleep(30 * time.Second)
		h.age()
		// A host is not forgotten so soon after a session.
		time.Sleep(deadAfter)
		if err := away.mesh.ReplaceSecret(t.Context()); err != nil {
			t.Fatal(err)
		}

		stall := func(on bool) {
			away.mu.Lock()
			defer away.mu.Unlock()
			away.resetting = on
		}
		// The host is stalled, so that its keyring is fetched before its next reconciliation.
		stall(true)
		h.net.SetGate(nil)
		h.within(2*time.Minute, func() bool { return server.mesh.Keyring().Number == 1 })
		stall(false)
		time.Sleep(2 * deadAfter)
		if _, known := server.mesh.State().Host(stolen.id.ID()); known || server.mesh.Keyring().Number != 1 {
			t.Fatalf("want the worker forgotten, and the secret rotated: %s", h.stats(server))
		}

		h.start(stolen, false)
		if h.within(time.Minute, func() bool { return !server.view().removed[ipam.HostID(stolen.id.ID())] }) {
			t.Error("the forgotten host is back, with a secret that was replaced")
		}
	})
}

// One of three servers leaves while short-lived hosts run. When these vanish, the other two must still be a quorum.
//
//weft:stage ipam
func TestShortLivedHostsKeepQuorum(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(3)
		var visitors []*node
		for i := range 5 {
			for _, b := range h.live {
				b.mu.Lock()
				b.memberSince = time.Now().Add(-7 * 24 * time.Hour)
				b.mu.Unlock()
			}
			if i < 4 {
				visitors = append(visitors, h.add(0))
				if err := visitors[i].work(); err != nil {
					t.Fatal(err)
				}
			}
		}
		time.Sleep(time.Minute)

		if err := h.reset(h.live[2]); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)

		for _, b := range visitors {
			h.vanish(b)
		}
		time.Sleep(2 * deadAfter)
		voters := len(h.live[0].view().Ledger.Voters())
		if out, err := h.live[0].RemoveDead(t.Context(), time.Minute, false); err != nil || len(out.Removed) != 4 {
			t.Errorf("%d voters; removed %d: %s", voters, len(out.Removed), api.Describe(err))
		}
	})
}
