package addrspace

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/dev/testenv"
	"weft/internal/prefixes"
	"weft/ipam"
	"weft/mesh/oplog"
)

// runners adds ephemeral hosts that have each run a container in so many networks, and then vanish: each owns
// a /28 in as many /22s. For speed, the voters decide the base that those grants lead to, without writing the
// grants.
func runners(t *testing.T, h *cluster, hosts, networks int, timeout time.Duration) (all []*node) {
	first, voters := h.live[0], slices.Clone(h.live)
	for range hosts {
		w := h.add(timeout)
		time.Sleep(time.Second)
		h.vanish(w)
		all = append(all, w)
	}
	time.Sleep(20 * time.Second)

	facts, usable := slices.Clone(first.view().Folded.Facts), first.view().Ledger.Usable()
	for s, used := 1, 0; s < 1024 && used < networks; s++ {
		at := func(n, bits int) netip.Prefix {
			return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(32 + s/64), byte(s%64*4 + n/256), byte(n % 256)}), bits)
		}
		if !slices.ContainsFunc(usable, func(o netip.Prefix) bool { return prefixes.Contains(o, at(0, 22)) }) {
			continue
		}
		used++
		for i, w := range all {
			g := ipam.Grant{Prefix: at(1024-32-16*i, 28), From: first.owner(), To: w.owner(), Version: 2}
			facts = append(facts, ipam.Fact{By: g.To, Kind: ipam.FactAccept, Grant: g})
		}
	}

	written := map[*node][]ipam.Fact{}
	for instance, decided := first.view().Ledger.Instance(), false; !decided; {
		for _, b := range voters {
			l := newLedger(b.owner(), first.owner(), wholeRange, facts)
			if decided = l.Instance() > instance; decided {
				break
			}
			b.mu.Lock()
			e := b.envLocked(b.view())
			b.mu.Unlock()
			e.BaseAt, e.Start = 1, len(written[b]) == 0
			next := l.Next(e)
			facts, written[b] = append(facts, next...), append(written[b], next...)
		}
	}

	for _, b := range voters {
		b.freeze(true)
		h.write(b, written[b])
	}
	time.Sleep(5 * time.Second)
	for _, b := range voters {
		b.freeze(false)
	}
	if n := len(first.view().Ledger.Ring().Owned(all[0].owner())); n < networks {
		t.Fatalf("a runner has only %d ranges", n)
	}
	return all
}

// removeAtOnce does what `weft rmpeer` does with several names.
func removeAtOnce(t *testing.T, b *node, dead []*node) error {
	errs := make([]error, len(dead))
	var wg sync.WaitGroup
	for i, w := range dead {
		wg.Go(func() { _, errs[i] = b.RemovePeer(t.Context(), w.name, false) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

func removeAllDead(t *testing.T, b *node, _ []*node) error {
	_, err := b.RemoveDead(t.Context(), deadAfter, false)
	return err
}

// roomHint returns the hint of the notice that no voter has room, or "".
func (b *node) roomHint() string {
	for _, n := range b.Notices(nil, reattach) {
		if n.Code == report.NoticeRemovalPaused && strings.Contains(n.Message, "has room for the ranges") {
			return n.Hint
		}
	}
	return ""
}

func (b *node) publishes(t *testing.T) {
	t.Helper()
	if _, err := b.mesh.Append(oplog.Draft{Kind: oplog.KindName, Payload: []byte(time.Now().String())}); err != nil {
		t.Errorf("%s cannot publish a name: %v", b.name, err)
	}
}

// followRoomHint waits for the notice that no voter has room, and follows its hint on a new host.
func (h *cluster) followRoomHint(server *node, meanwhile func(joined *node)) {
	h.t.Helper()
	if !h.within(5*time.Minute, func() bool { return server.roomHint() != "" }) {
		h.t.Fatalf("%s; notices: %q", h.stats(server), server.notices())
	}
	hint := server.roomHint()
	server.publishes(h.t)

	joined := h.add(time.Hour)
	time.Sleep(deadAfter + time.Second)
	meanwhile(joined)
	if err := joined.tryRmpeer(h.t.Context(), hint); err != nil {
		h.t.Fatalf("following %q: %v; %s", hint, err, h.stats(server))
	}
}

// A pool of CI runners is scaled to zero. Each owns few ranges, but the takeovers complete without a
// compaction between them, so their sum must fit into the oplogs.
//
//weft:stage ipam
func TestSumOfTakeovers(t *testing.T) {
	testenv.Long(t)
	for _, tc := range []struct {
		name                     string
		voters, runners, subnets int
		remove                   func(*testing.T, *node, []*node) error // nil: the voters remove them
		fits                     bool
	}{
		{name: "control", voters: 1, runners: 13, subnets: 240, fits: true},
		{name: "three voters", voters: 3, runners: 18, subnets: 240, fits: true},
		{name: "automatic", voters: 1, runners: 18, subnets: 240},
		{name: "rmpeer --dead", voters: 1, runners: 18, subnets: 240, remove: removeAllDead},
		{name: "rmpeer with names", voters: 1, runners: 18, subnets: 240, remove: removeAtOnce},
		{name: "many", voters: 1, runners: 60, subnets: 70},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newCluster(t)
				h.lasting = true
				h.permanent(tc.voters)
				all := runners(t, h, tc.runners, tc.subnets, 3*time.Minute)
				time.Sleep(deadAfter)
				server := h.firstVoter()

				if tc.remove != nil {
					err := tc.remove(t, server, all)
					if err == nil || !strings.Contains(err.Error(), "of its other takeovers") {
						t.Fatalf("the removal returned %v", err)
					}
				}
				if !tc.fits {
					h.followRoomHint(server, func(*node) {})
				}

				h.within(10*time.Minute, func() bool {
					if server.roomHint() != "" {
						t.Fatalf("there is room, but status reports %q", server.notices())
					}
					return !slices.ContainsFunc(all, func(w *node) bool { return server.view().Ledger.Owns(w.owner()) })
				})
				h.recovers(time.Minute)
				server.publishes(t)
				if err := h.add(time.Minute).work(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// Names leave a sole voter room for two of three takeovers. Until a new host removes the third runner, the
// voter must not spend that room on grants.
//
//weft:stage long-simulations
func TestPendingTakeoversKeepTheirRoom(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(1)
		server := h.live[0]
		runners(t, h, 3, 220, time.Minute)
		server.crowd(t, 520)

		h.followRoomHint(server, func(joined *node) {
			var err error
			for i := 0; i < 100 && err == nil; i++ {
				_, err = server.grantSpace(joined.id.ID(), pfx(fmt.Sprintf("10.32.1.%d/32", i)))
			}
			if !errors.Is(err, errRingLogFull) {
				t.Errorf("the last of 100 requests returned %v", err)
			}

			time.Sleep(5 * time.Second)
			joined.grant(t, joined.view().Ledger.HandOver(server.owner()))
			time.Sleep(5 * time.Second)
			if len(server.view().Ledger.UnacceptedGrants()) == 0 {
				t.Error("the voter has accepted space")
			}
		})
		h.recovers(time.Minute)
	})
}

// leavePending has a host's takeover decided while another host is absent.
func (b *node) leavePending(t *testing.T, dead *node) {
	t.Helper()
	time.Sleep(2 * deadAfter)
	_, err := b.RemovePeer(t.Context(), dead.name, false)
	if err == nil || !strings.Contains(err.Error(), "decided but not complete") {
		t.Fatalf("the removal of %s returned %v", dead.name, err)
	}
}

// The new owner of a pending takeover is removed. Its successor counts the ranges that it inherits.
//
//weft:stage long-simulations
func TestInheritedTakeoverNeedsRoom(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(1)
		server := h.live[0]
		all := runners(t, h, 2, 250, time.Hour)
		first := h.add(time.Hour)

		first.leavePending(t, all[0])
		h.vanish(first)
		server.crowd(t, 340)
		server.leavePending(t, first)
		h.followRoomHint(server, func(*node) {})
		h.recovers(time.Minute)
	})
}

// Names have taken a little of a pending takeover's room. The small host that it waits for can still be
// removed.
//
//weft:stage long-simulations
func TestLastTakeoverUsesMargin(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(1)
		server := h.live[0]
		large := runners(t, h, 1, 300, time.Hour)[0]
		small := h.visitor()
		h.vanish(small)

		server.leavePending(t, large)
		server.crowd(t, 290)
		h.follow(server, server.view().removeNamed(small.owner()))
		h.recovers(time.Minute)
	})
}

// A forced takeover has left a grant to its absent recipient. The new owner's reset names that host, and
// waits for it.
//
//weft:stage long-simulations
func TestResetAfterForceNamesRecipient(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(1)
		owner, donor, recipient := h.visitor(), h.visitor(), h.visitor()
		h.off(recipient)
		donor.grant(t, donor.view().Ledger.HandOver(recipient.owner())[:1])
		time.Sleep(deadAfter)
		h.vanish(donor)
		time.Sleep(2 * deadAfter)

		h.follow(owner, "weft rmpeer --force "+donor.name)
		if err := h.reset(owner); err == nil || !strings.Contains(api.Describe(err), recipient.name) {
			t.Fatalf("the reset returned %v", err)
		}

		h.start(recipient, false)
		h.recovers(3 * time.Minute)
		if err := h.reset(owner); err != nil {
			t.Error(err)
		}
	})
}

// Withdrawn names do not pause automatic removal.
//
//weft:stage long-simulations
func TestAutomaticRemovalMakesRoom(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(1)
		server := h.live[0]
		runner := runners(t, h, 1, 300, time.Minute)[0]
		server.crowd(t, maxBatch)
		time.Sleep(5 * time.Second)

		server.liveNames.Store(nil)
		if server.view().ownBudget().fitsTakeover(runner.owner()) {
			t.Fatal("the takeover fits without a new epoch")
		}
		h.recovers(2 * time.Minute)
	})
}
