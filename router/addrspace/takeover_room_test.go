package addrspace

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/api/report"
	"weft/dev/testenv"
	"weft/ipam"
	"weft/mesh/oplog"
)

//weft:stage ipam
func TestFragmentedHostIsTakenOver(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h, first := fragmented(t, 2, 3600)
		if !h.live[1].hasNotice(report.NoticeLimitNear) {
			t.Errorf("no warning in %q", h.live[1].noticeTexts(nil))
		}

		h.vanish(first)
		time.Sleep(deadAfter + 15*time.Second)
		h.follow(h.live[0], h.live[0].view().removeNamed(first.owner()))
		h.recovers(time.Minute)
	})
}

// The refusal changes nothing, so its hint works: the host returns, and is reset.
//
//weft:stage ipam
func TestFragmentedHostIsNotTakenOver(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h, first := fragmented(t, 2, 4100)
		to := h.live[1]
		h.off(first)
		time.Sleep(deadAfter + 15*time.Second)
		h.refusesTakeover(to, first)

		h.start(first, false)
		time.Sleep(20 * time.Second)
		if err := h.reset(first); err != nil {
			t.Fatal(err)
		}
		h.recovers(10 * time.Second)
	})
}

func (h *cluster) refusesTakeover(b, dead *node) {
	h.t.Helper()
	_, err := b.RemovePeer(h.t.Context(), dead.name, true)
	_, errDead := b.RemoveDead(h.t.Context(), time.Minute, true)
	for _, err := range []error{err, errDead} {
		if err == nil || !strings.Contains(err.Error(), "only has room") || len(b.view().Ledger.Takeovers()) > 0 {
			h.t.Fatalf("the removal returned %v", err)
		}
	}
}

// crowded returns a host whose oplog has no room for the blocks of a dead host, because of its names. withdraw takes
// them out of the next epoch.
func crowded(t *testing.T) (h *cluster, b, dead *node, withdraw func()) {
	h, dead = fragmented(t, 2, 2*maxBatch+60)
	b = h.live[1]
	h.vanish(dead)
	b.crowd(t, maxBatch)
	time.Sleep(deadAfter + 15*time.Second)
	return h, b, dead, func() { b.liveNames.Store(nil) }
}

// crowd publishes names until the host's oplog only has room to take over so many blocks.
func (b *node) crowd(t *testing.T, room int) {
	var names []oplog.Draft
	for i := range maxLogToRemove - room - len(b.mesh.State().Logs[b.opts.ID]) {
		names = append(names, oplog.Draft{Kind: oplog.KindName, Payload: fmt.Append(nil, i)})
	}
	// The base comes first, because the append may open a new epoch.
	b.liveNames.Store(&names)
	if _, err := b.mesh.Append(names...); err != nil {
		t.Fatal(err)
	}
}

// Live names take room from a takeover, but withdrawn ones do not.
//
//weft:stage long-simulations
func TestTakeoverNeedsRoom(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h, b, dead, withdraw := crowded(t)
		h.refusesTakeover(b, dead)
		withdraw()
		h.follow(b, b.view().removeNamed(dead.owner()))
		h.recovers(time.Minute)
	})
}

// An earlier release has decided a takeover that does not fit. The host stays idle, and completes it once it has room.
//
//weft:stage long-simulations
func TestFailedAppendDoesNotSpin(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h, b, dead, withdraw := crowded(t)
		h.write(b, []ipam.Fact{b.view().Ledger.Force(dead.owner())})
		h.works(b)
		if len(b.view().pendingTakeovers()) != 1 {
			t.Fatal("the takeover fits")
		}

		withdraw()
		h.recovers(2 * time.Minute)
	})
}
