package addrspace

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/testenv"
	"weft/internal/prefixes"
)

// Two hosts are reset at about the same time. The recipient must stay until the last batch has arrived.
//
//weft:stage long-simulations
func TestRecipientStaysForAllBatches(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h, first := fragmented(t, 3, 900)
		to := h.live[1]
		reset, err := first.BeginReset(t.Context(), false)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := first.mesh.Call(t.Context(), to.id.ID(), methodReady, nil); err != nil {
			t.Fatal(err)
		}

		done := make(chan error, 1)
		go func() { done <- reset.Finish(t.Context(), to.id.ID()) }()
		for ; first.blocks() > 0; time.Sleep(20 * time.Millisecond) {
			if second, err := to.BeginReset(t.Context(), false); err == nil {
				t.Errorf("the recipient may be reset while %d blocks are to come", first.blocks())
				second.Cancel()
				break
			}
		}
		if err := <-done; err != nil {
			t.Error(err)
		}

		h.depart(first)
		h.recovers(20 * time.Second)
	})
}

// The oplog of a member that is off cannot shrink, and does not grow either.
//
//weft:stage long-simulations
func TestResetIgnoresAbsentOplog(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h, first := fragmented(t, 3, 400)
		third := h.live[2]
		lost := prefixes.CountIn(wholeRange, third.view().Ledger.Usable()...)
		third.freeze(true)
		third.fill(t, 1400)
		time.Sleep(10 * time.Second)
		h.off(third)
		time.Sleep(deadAfter)

		if err := h.reset(first); err != nil {
			t.Error(err)
		}
		time.Sleep(5 * time.Second)
		if got, want := h.usable(), prefixes.Size(wholeRange)-lost; got != want {
			t.Errorf("%d addresses are usable, want %d", got, want)
		}
	})
}

// A recipient whose oplog is almost half full, and cannot be compacted, still gets a small handover.
//
//weft:stage long-simulations
func TestSmallResetToLongOplog(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h, first := fragmented(t, 3, 60)
		to, third := h.live[1], h.live[2]
		h.resetAtOnce(first, to)
		h.vanish(third)
		to.fill(t, maxLogToAccept-50)

		to.freeze(false)
		time.Sleep(10 * time.Second)
		if n := len(to.view().Ledger.UnacceptedGrants()); n > 0 {
			t.Errorf("%d grants wait", n)
		}
	})
}

// A stalled reset has filled the recipient's oplog. Repeating it grants nothing, whether one batch is left or
// more.
//
//weft:stage long-simulations
func TestResetSendsNoBatchWithoutRoom(t *testing.T) {
	testenv.Heavy(t)
	for _, blocks := range []int{60, maxBatch + 20} {
		synctest.Test(t, func(t *testing.T) {
			h, first := fragmented(t, 3, blocks)
			to, third := h.live[1], h.live[2]
			h.off(third)
			time.Sleep(deadAfter)
			before := first.blocks()
			reset, err := first.BeginReset(t.Context(), false)
			if err != nil {
				t.Fatal(err)
			}
			// From here on, nothing is compacted.
			reset.stopVoting(t.Context(), to.id.ID())
			to.fill(t, maxLogToAccept-50)
			time.Sleep(10 * time.Second)

			err = reset.Finish(t.Context(), to.id.ID())
			if left := first.Report().RangesToHandOver; err == nil || left != before || first.blocks() != before {
				t.Errorf("of %d blocks, %d are left and %d are reported: %v", before, first.blocks(), left, err)
			}
			if absent := reset.AbsentVoters(); !slices.Contains(absent, third.id.ID()) {
				t.Errorf("the absent voters are %v", absent)
			}
		})
	}
}

// The smallest handover that needs a compaction between its batches.
//
//weft:stage long-simulations
func TestResetInBatches(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) { resetFragmented(t, 2, 1200) })
}

// Ordinary use leaves the first host up to 2,400 blocks. A reset also works for more than a takeover can move.
//
//weft:stage ipam
func TestFragmentedReset(t *testing.T) {
	testenv.Long(t)
	for _, size := range []struct{ hosts, blocks int }{{3, 2400}, {2, 4100}} {
		t.Run(fmt.Sprintf("%d blocks among %d hosts", size.blocks, size.hosts), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { resetFragmented(t, size.hosts, size.blocks) })
		})
	}
}

func resetFragmented(t *testing.T, hosts, blocks int) {
	h, first := fragmented(t, hosts, blocks)
	reset, err := first.BeginReset(t.Context(), false)
	if err != nil {
		t.Fatal(err)
	}
	to, err := reset.FindRecipient(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	finish := call(func() error { return reset.Finish(t.Context(), to) })
	var progress []int
	for done := false; !done; time.Sleep(20 * time.Millisecond) {
		done, err = finish()
		progress = append(progress, first.Report().RangesToHandOver)
	}
	if err != nil {
		t.Fatal(err)
	}
	progress = slices.Compact(progress)
	if len(progress) < 3 || progress[len(progress)-1] != 0 {
		t.Errorf("the reported progress is %v", progress)
	}

	h.depart(first)
	h.recovers(10 * time.Second)
}

// The recipient of an earlier release's handover recovers, even if it crashes between the batches.
//
//weft:stage ipam
func TestFragmentedBacklogIsAccepted(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h, first := fragmented(t, 3, 2400)
		to := h.live[1]
		h.resetAtOnce(first, to)

		for range 2 {
			h.restart(to)
			time.Sleep(200 * time.Millisecond)
			h.usable()
		}
		h.recovers(4 * time.Minute)
	})
}

// A reset that cannot go on ends, and a takeover reclaims the rest.
//
//weft:stage ipam
func TestFragmentedResetIsInterrupted(t *testing.T) {
	testenv.Long(t)
	for _, by := range []string{"voter", "recipient", "power"} {
		t.Run(by, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h, first := fragmented(t, 3, 1500)
				reset, err := first.BeginReset(t.Context(), false)
				if err != nil {
					t.Fatal(err)
				}
				to, third := h.live[1], h.live[2]

				ctx, kill := context.WithCancel(t.Context())
				defer kill()
				done := make(chan error, 1)
				go func() { done <- reset.Finish(ctx, to.id.ID()) }()
				for first.blocks() > 1100 {
					time.Sleep(time.Millisecond)
				}
				switch by {
				case "voter":
					h.vanish(third)
				case "recipient":
					h.off(to)
				case "power":
					first.host.Crash()
					kill()
				}
				if err = <-done; err == nil || !strings.Contains(err.Error(), "weft rmpeer") {
					t.Fatalf("the reset returned %v", err)
				}

				h.depart(first)
				if by == "recipient" {
					h.start(to, false)
				}
				time.Sleep(deadAfter + 15*time.Second)
				h.usable()
				// The reset's next warning names this command, to restore the quorum.
				if by == "voter" {
					h.follow(to, to.view().removeNamed(third.owner()))
				}
				h.follow(to, err.Error())
				h.recovers(2 * time.Minute)
			})
		})
	}
}
