package addrspace

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/mesh"
)

// resets leaves the mesh with the steps of a router, and reports whether that breaks the quorum.
func (m *member) resets(t *testing.T) (breaksQuorum bool) {
	t.Helper()
	breaksQuorum = m.handsOver(t).BreaksQuorum()
	m.depart(t)
	time.Sleep(time.Second)
	return breaksQuorum
}

// handsOver takes the steps of a reset that precede the departure.
func (m *member) handsOver(t *testing.T) *Reset {
	t.Helper()
	m.paced.Store(true)
	reset, err := m.BeginReset(t.Context(), false)
	if err != nil {
		t.Fatal(err)
	}
	to, err := reset.FindRecipient(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := reset.Finish(t.Context(), to); err != nil {
		t.Fatal(err)
	}
	return reset
}

// A host that has just restarted confirms a takeover only after a minute. Every form of the command waits for that.
func TestRemovalWaitsForReplacement(t *testing.T) {
	for _, form := range []string{"named", "all dead hosts", "interrupted and repeated"} {
		t.Run(form, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFleet(t)
				dead := f.voters(3)[2]
				dead.kill()
				time.Sleep(2 * deadAfter)
				replacement := f.join(0)
				replacement.mu.Lock()
				replacement.opts.Fresh = false
				replacement.mu.Unlock()

				command := fmt.Sprint("weft rmpeer ", dead.opts.ID)
				switch form {
				case "all dead hosts":
					command = "weft rmpeer --dead --older-than 1m"
				case "interrupted and repeated":
					ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
					defer cancel()
					if f.first.tryRmpeer(ctx, command) == nil {
						t.Fatal("the takeover did not wait for the replacement")
					}
					notice := f.first.notice(report.NoticeTakeoverPending)
					if !strings.Contains(notice, replacement.opts.ID.String()) || strings.Contains(notice, "rmpeer") {
						t.Errorf("notice = %q, want it to name the replacement and advise no removal", notice)
					}
				}

				f.first.rmpeer(t, command)
				f.first.rmpeer(t, command)
				f.reclaimed(f.first)
			})
		})
	}
}

// Among former members of one nickname, it means the one that was removed last.
func TestNicknameOfFormerMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		f.voters(1)
		f.join(0).resets(t)

		for range 2 {
			dead := f.join(0)
			dead.kill()
			time.Sleep(2 * deadAfter)
			f.first.rmpeer(t, fmt.Sprint("weft rmpeer ", dead.opts.ID))
			// All hosts of a fleet have one nickname, so leave out the current member.
			former := &mesh.State{Hosts: slices.Clone(f.first.mesh.State().Hosts)}
			former.Hosts = slices.DeleteFunc(former.Hosts, func(h mesh.Host) bool { return h.Self })
			if h, err := f.first.cachedRing.Load().findHost(former, "host"); h.ID != dead.opts.ID {
				t.Errorf("the nickname means %v, want %v: %v", h.ID, dead.opts.ID, err)
			}
		}
	})
}

func TestLastVoterLeaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		if f.voters(2)[1].resets(t) {
			t.Error("one of two reachable voters breaks the quorum")
		}

		// An ephemeral host cannot succeed the voter.
		replacement := f.join(time.Hour)
		if !f.first.resets(t) {
			t.Error("the only voter does not break the quorum")
		}

		_, err := replacement.RemovePeer(t.Context(), f.first.opts.ID.String(), false)
		if err == nil {
			t.Fatal("a removal succeeds without a voter")
		}

		replacement.rmpeer(t, api.Describe(err))
		if notice := replacement.notice(report.NoticeQuorumAtRisk); notice != "" {
			t.Errorf("after the forced removal: %s", notice)
		}

		if replacement.resets(t) {
			t.Error("the last member breaks the quorum")
		}
	})
}

// A reset names the voters that must be removed if the hosts that stay have no quorum, and their removal restores it.
func TestResetBesideDeadVoters(t *testing.T) {
	for _, tc := range []struct{ voters, dead, absent int }{
		{voters: 3, dead: 0, absent: 0},
		{voters: 3, dead: 1, absent: 1},
		{voters: 4, dead: 1, absent: 0},
		{voters: 4, dead: 2, absent: 3}, // no quorum can accept the withdrawal
	} {
		t.Run(fmt.Sprintf("%d of %d", tc.dead, tc.voters), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFleet(t)
				voters := f.voters(tc.voters)
				for _, m := range voters[tc.voters-tc.dead:] {
					m.kill()
				}
				time.Sleep(2 * deadAfter)

				leaving := voters[1]
				absent := leaving.handsOver(t).AbsentVoters()
				if len(absent) != tc.absent {
					t.Fatalf("the reset names %v, want %d voters", absent, tc.absent)
				}

				leaving.depart(t)
				time.Sleep(2 * deadAfter)
				lost := func() bool { return strings.Contains(f.first.notice(report.NoticeQuorumAtRisk), "is lost, so") }
				if lost() != (tc.absent > 0) {
					t.Fatalf("status disagrees with the reset: %q", f.first.notice(report.NoticeQuorumAtRisk))
				}
				if tc.absent == 0 {
					return
				}

				command := "weft rmpeer --force"
				for _, id := range absent {
					command += " " + id.String()
				}
				f.first.rmpeer(t, command)
				if lost() {
					t.Errorf("the quorum is still lost after %s", command)
				}
			})
		})
	}
}
