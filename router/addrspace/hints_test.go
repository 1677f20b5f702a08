package addrspace

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/dev/testenv"
	"weft/ipam"
	"weft/mesh/oplog"
	"weft/router/payload"
)

// These tests run the advice for long outages in virtual time. See integration/hints_test.go for the others.

// tryRmpeer runs the first `weft rmpeer` command in a hint, through the calls that the API makes for it.
func (m *Manager) tryRmpeer(ctx context.Context, hint string) error {
	command := regexp.MustCompile("weft rmpeer( [^`;]+)").FindStringSubmatch(hint)
	if command == nil {
		return errors.New("the hint has no such command")
	}

	flags := flag.NewFlagSet("rmpeer", flag.ContinueOnError)
	force := flags.Bool("force", false, "")
	dead := flags.Bool("dead", false, "")
	olderThan := flags.Duration("older-than", time.Hour, "")
	if err := flags.Parse(strings.Fields(command[1])); err != nil {
		return err
	}

	if *dead {
		out, err := m.RemoveDead(ctx, *olderThan, *force)
		if out.Error != "" {
			return errors.New(out.Error)
		}
		return err
	}

	// Like the command, it requests several takeovers at once unless they are forced, and repeats those that fail.
	names := flags.Args()
	errs := make([]error, len(names))
	for round := range min(len(names), 2) {
		var wg sync.WaitGroup
		for i, name := range names {
			if round == 0 || errs[i] != nil {
				wg.Go(func() { _, errs[i] = m.RemovePeer(ctx, name, *force) })
			}
			if *force {
				wg.Wait()
			}
		}
		wg.Wait()
	}
	return errors.Join(errs...)
}

func (m *member) rmpeer(t *testing.T, hint string) {
	t.Helper()
	if err := m.tryRmpeer(t.Context(), hint); err != nil {
		t.Fatalf("following %q: %s", hint, api.Describe(err))
	}
}

// resetByForce runs the `weft reset --force` in a hint, with the steps of a router.
func (m *member) resetByForce(t *testing.T, hint string) {
	t.Helper()
	if !strings.Contains(hint, "weft reset --force") {
		t.Fatalf("no forced reset in %q", hint)
	}

	m.paced.Store(true)
	reset, err := m.BeginReset(t.Context(), true)
	if err != nil {
		t.Fatal(err)
	}
	// A forced reset continues without a recipient.
	to, _ := reset.FindRecipient(t.Context())
	if err := reset.Finish(t.Context(), to); err != nil {
		t.Fatal(err)
	}
	m.depart(t)
}

// depart leaves the mesh permanently.
func (m *member) depart(t *testing.T) {
	t.Helper()
	if _, err := m.mesh.Append(oplog.Draft{Kind: oplog.KindDepart}); err != nil {
		t.Fatal(err)
	}
	if err := m.mesh.AnnounceStop(t.Context()); err != nil {
		t.Fatal(err)
	}
	m.kill()
}

// follow waits for a notice, runs its hint, and waits until the notice is gone.
func (f *fleet) follow(m *member, code report.NoticeCode) {
	f.t.Helper()
	f.until(fmt.Sprint("the notice ", code), func() bool { return m.notice(code) != "" })
	m.rmpeer(f.t, m.notice(code))
	f.until(fmt.Sprint("the end of the notice ", code), func() bool { return m.notice(code) == "" })
}

// reclaimed waits until reachable hosts own the whole range.
func (f *fleet) reclaimed(m *member) {
	f.t.Helper()
	f.until("reachable hosts own the range", func() bool {
		return !slices.ContainsFunc(m.Report().Owners, func(o report.Owner) bool { return !o.Reachable })
	})
}

// voters returns n voters, including the first host, once later hosts no longer count as original members.
func (f *fleet) voters(n int) []*member {
	all := []*member{f.first}
	for len(all) < n {
		all = append(all, f.join(0))
	}
	f.until("all hosts vote", func() bool { return f.first.voters() == n })
	time.Sleep(2 * time.Minute)
	return all
}

func TestHintsForAbsentHosts(t *testing.T) {
	for name, scenario := range map[string]func(*testing.T, *fleet){
		"the quorum is at risk": func(_ *testing.T, f *fleet) {
			f.voters(3)[2].kill()
			f.follow(f.first, report.NoticeQuorumAtRisk)
			f.reclaimed(f.first)
		},
		"the quorum is lost": func(_ *testing.T, f *fleet) {
			f.voters(2)[1].kill()
			f.follow(f.first, report.NoticeQuorumAtRisk)
			f.reclaimed(f.first)
		},
		"the only voter owns most addresses": func(t *testing.T, f *fleet) {
			m := f.join(time.Hour)
			m.allocates(t, wholeRange, 0, 1)
			f.first.kill()
			f.follow(m, report.NoticeSpaceAtRisk)
			f.reclaimed(m)
		},
		"a worker left without a handover": func(t *testing.T, f *fleet) {
			f.voters(1)
			f.join(0).depart(t)
			f.follow(f.first, report.NoticeOrphanedRange)
			f.reclaimed(f.first)
		},
		"one of two voters left without a handover": func(t *testing.T, f *fleet) {
			f.voters(2)[1].depart(t)
			f.follow(f.first, report.NoticeOrphanedRange)
			f.reclaimed(f.first)
		},
	} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { scenario(t, newFleet(t)) }) })
	}
}

// A takeover waits for a second dead host, so its new owner refuses a reset. The hint offers two ways out.
//
//weft:stage hints
func TestHintsForResetDuringTakeover(t *testing.T) {
	testenv.Long(t)
	for _, anyway := range []bool{false, true} {
		t.Run(fmt.Sprint("reset anyway: ", anyway), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFleet(t)
				voters := f.voters(3)
				newOwner, workers := voters[1], []*member{f.join(0), f.join(0)}
				time.Sleep(2 * candidacyDelay)
				workers[0].kill()
				workers[1].kill()
				time.Sleep(2 * deadAfter)

				if _, err := newOwner.RemovePeer(t.Context(), workers[0].opts.ID.String(), false); err == nil {
					t.Fatal("the takeover does not wait for the other dead host")
				}
				_, err := newOwner.BeginReset(t.Context(), false)
				complete, reset, ok := strings.Cut(api.Describe(err), "or reset anyway")
				if !ok {
					t.Fatalf("BeginReset returned %v, want a hint with \"or reset anyway\"", err)
				}

				if anyway {
					newOwner.resetByForce(t, reset)
					time.Sleep(10 * time.Second)
					// That takeover waits for the other dead host too, so its error gives the last step.
					f.first.rmpeer(t, api.Describe(f.first.tryRmpeer(t.Context(), reset)))
				} else {
					newOwner.rmpeer(t, complete)
					if _, err := newOwner.BeginReset(t.Context(), false); err != nil {
						t.Fatalf("the reset is still refused: %s", api.Describe(err))
					}
				}
				f.reclaimed(f.first)
			})
		})
	}
}

//weft:stage hints
func TestHintForRemovalsThatDoNotFit(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		voters := f.voters(3)
		// Without a quorum, the oplog cannot be compacted.
		voters[1].kill()
		voters[2].kill()
		time.Sleep(time.Hour + deadAfter)

		const room = 2*(entriesToDecide+entriesToCarryOut) - 1
		filler := make([]oplog.Draft, maxLogToRemove-room-f.first.cachedRing.Load().longestLog)
		// Confirmations of unknown takeovers take room, but have no effect.
		for i := range filler {
			p, err := payload.EncodeFact(ipam.Fact{By: ipam.HostID(f.first.opts.ID), Kind: ipam.FactTakeoverCompleted, Serial: uint32(100 + i)})
			if err != nil {
				t.Fatal(err)
			}
			filler[i] = oplog.Draft{Kind: oplog.KindIPAM, Payload: p}
		}
		if _, err := f.first.mesh.Append(filler...); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()

		_, err := f.first.RemoveDead(t.Context(), time.Hour, false)
		if !strings.Contains(api.Describe(err), "room to remove 1 by majority") {
			t.Fatalf("RemoveDead returned %v, want \"room to remove 1 by majority\"", err)
		}

		f.first.rmpeer(t, api.Describe(err))
		f.reclaimed(f.first)
	})
}

//weft:stage hints
func TestHintForManyDeadHosts(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		f.voters(1)
		for range manyDead {
			f.join(0).kill()
		}
		time.Sleep(time.Hour)
		f.follow(f.first, report.NoticeDeadHosts)
		f.reclaimed(f.first)
	})
}
