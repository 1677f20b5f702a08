package mesh

import (
	"errors"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"weft/mesh/secret"
	"weft/peer"
)

// replace rotates the secret at b, and evicts the given hosts.
func (b *box) replace(evict ...*box) {
	b.w.t.Helper()
	var ids []peer.ID
	for _, x := range evict {
		ids = append(ids, x.id.ID())
	}
	if err := b.mesh.ReplaceSecret(b.w.t.Context(), ids...); err != nil {
		b.w.t.Fatal(err)
	}
}

// token lets a host join with what `weft token` prints at x.
func token(x *box) func(*Options) {
	return func(o *Options) {
		k := x.mesh.Keyring()
		o.Targets, o.Keyring = []string{x.target()}, secret.Keyring{Number: k.Number, Current: k.Current}
	}
}

// haveSecret reports whether all hosts have the same current secret, with the given number.
func haveSecret(number uint32, bs ...*box) bool {
	for _, b := range bs {
		if k := b.mesh.Keyring(); k.Number != number || !k.Current.Equal(bs[0].mesh.Keyring().Current) {
			return false
		}
	}
	return true
}

// An evicted host is excluded within seconds. It cannot return with what it knows, either as itself or under
// another identity, even though one host was offline and still accepts the old secret.
func TestEvictedHostStaysOut(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, away, lost := w.box("host1"), w.box("host2"), w.box("away"), w.box("lost")
		var log strings.Builder // b's log; the handler writes one line at a time
		b.log = slog.New(slog.NewTextHandler(io.MultiWriter(&log, t.Output()), nil))
		a.found()
		for _, x := range []*box{b, away, lost} {
			x.join(a)
		}
		w.within(10*time.Second, "four hosts", func() bool { return oneMesh(a, b, away, lost) })
		w.cut([]*box{away}, []*box{a, b, lost})
		w.within(time.Minute, "failure detection", func() bool { return a.sees(away) == Failed })

		a.replace(lost)
		took := w.within(5*time.Second, "the eviction", func() bool {
			return a.sees(lost) == Evicted && b.sees(lost) == Evicted && haveSecret(1, a, b)
		})
		t.Logf("out after %v", took)

		lost.kill()
		lost.join(b)
		// The thief has the old secret, which the offline host still accepts.
		thief := w.box("thief")
		thief.join(away, b)
		w.within(time.Minute, "the thief with the host that was away", func() bool { return away.sees(thief) == Alive })
		if b.sees(thief) == Alive || a.sees(thief) == Alive || b.sees(lost) != Evicted {
			t.Errorf("a host without the new secret was admitted\n%s", w.dump())
		}

		w.heal([]*box{away}, []*box{a, b, lost})
		w.within(time.Minute, "the host that was away", func() bool {
			return haveSecret(1, a, b, away) && a.sees(away) == Alive && away.sees(lost) == Evicted && away.sees(thief) == Evicted
		})
		advance(time.Minute)
		for _, x := range []*box{a, b, away} {
			if x.sees(lost) != Evicted || x.sees(thief) == Alive || x.mesh.Keyring().Number != 1 {
				t.Errorf("%s has a wrong view of the evicted hosts or the secret\n%s", x.name, w.dump())
			}
		}
		codes := map[NoticeCode]int{}
		for _, n := range b.mesh.State().Notices {
			codes[n.Code]++
		}
		if codes[NoticeEvictedHostRefused] != 1 || codes[NoticeHostRefused] != 1 {
			t.Errorf("the evicted host and the one with an old secret are not told apart: %v", b.mesh.State().Notices)
		}

		b.quit()
		// They retry every few seconds for as long as they run.
		if n, tries := strings.Count(log.String(), "host refused"), b.mesh.Counters()["join_refused_wrong_secret"]; n > 4 || tries < 10 {
			t.Errorf("%d refusals are in the log %d times", tries, n)
		}
		for _, x := range []*box{lost, thief} {
			if haveSecret(1, a, x) {
				t.Errorf("%s has the new secret", x.name)
			}
			why := ""
			for _, g := range x.mesh.Targets() {
				why += g.Err
			}
			if !strings.Contains(why, "weft token") && !strings.Contains(why, "new token") {
				t.Errorf("%s is not told what to do: %q", x.name, why)
			}
		}
	})
}

// Members receive the new secret whenever they return, even after several rotations, and new hosts join with it.
func TestRotatedSecretReachesAllMembers(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, away := w.box("host1"), w.box("host2"), w.box("away")
		a.found()
		b.join(a)
		away.join(a)
		w.within(10*time.Second, "three hosts", func() bool { return oneMesh(a, b, away) })
		away.crash()
		w.within(time.Minute, "failure detection", func() bool { return a.sees(away) == Failed && b.sees(away) == Failed })

		a.replace()
		w.within(5*time.Second, "the new secret", func() bool { return haveSecret(1, a, b) })

		late := w.box("late")
		late.launch(token(b))
		w.within(10*time.Second, "a new host", func() bool { return oneMesh(a, b, late) && haveSecret(1, a, b, late) })
		w.within(5*time.Second, "it knows the members", func() bool { return len(late.mesh.Keyring().Members) == 4 })

		late.replace()
		w.within(5*time.Second, "the next secret", func() bool { return haveSecret(2, a, b, late) })

		a.kill()
		a.launch()
		w.within(20*time.Second, "a restart", func() bool { return oneMesh(a, b, late) && haveSecret(2, a, b, late) })

		away.host.Up()
		// The returning host has never met its target.
		away.launch(func(o *Options) { o.Targets = []string{late.target()} })
		w.within(20*time.Second, "the host that was away", func() bool { return oneMesh(a, b, late, away) && haveSecret(2, a, b, late, away) })
		for _, x := range []*box{a, b, late, away} {
			if k := x.mesh.Keyring(); len(k.Members) != 4 {
				t.Errorf("%s knows %d members, want 4", x.name, len(k.Members))
			}
		}
	})
}

// A joining host that has not reached any peer yet keeps its token's secret across a reboot.
func TestJoiningHostPersistsRotatedSecret(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, n := w.box("host1"), w.box("new")
		a.found()
		advance(time.Second)
		a.replace()

		w.cut([]*box{a}, []*box{n})
		n.launch(token(a))
		advance(10 * time.Second)
		n.kill()
		w.heal([]*box{a}, []*box{n})
		n.join(a)
		w.within(20*time.Second, "one mesh", func() bool { return oneMesh(a, n) && haveSecret(1, a, n) })
	})
}

// A member that was offline, and knows none of the remaining hosts, rejoins with the new token. A notice explains
// that it needs one.
func TestOfflineMemberRejoinsWithNewToken(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, away, n := w.box("host1"), w.box("away"), w.box("new")
		a.found()
		away.join(a)
		w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, away) })
		a.replace()
		w.within(5*time.Second, "one secret", func() bool { return haveSecret(1, a, away) })

		away.crash()
		a.replace()
		n.launch(token(a))
		w.within(10*time.Second, "a new host that knows all members", func() bool { return len(n.mesh.Keyring().Members) == 3 })

		a.crash()
		away.host.Up()
		away.join(n)
		w.within(20*time.Second, "a notice of the newer secret", func() bool {
			return strings.Contains(strings.Join(noticeTexts(away.mesh.State()), " "), "has a newer secret than "+away.id.ID().String()+"(away)")
		})

		away.kill()
		away.launch(token(n))
		w.within(10*time.Second, "it is back", func() bool { return away.sees(n) == Alive && n.sees(away) == Alive && haveSecret(2, away, n) })
	})
}

// A host that rotates the secret knows all members. It includes a host that has just joined elsewhere, and a
// joining host cannot rotate until it knows the others.
func TestRotationIncludesRecentJoins(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(6)
		n := w.box("new")
		n.join(bs[1])
		for n.mesh.State().Genesis.IsZero() {
			advance(time.Millisecond)
		}
		if err := n.mesh.ReplaceSecret(t.Context()); !errors.Is(err, errJustJoined) {
			t.Errorf("a joining host rotated the secret for %d members: %v", len(n.mesh.Keyring().Members), err)
		}

		for bs[1].sees(n) < 0 {
			advance(time.Millisecond)
		}
		bs[4].replace()
		if !bs[4].mesh.Keyring().IsMember(n.id.ID()) {
			t.Error("the new host was left out")
		}
		all := append(bs, n)
		w.within(20*time.Second, "one secret", func() bool { return oneMesh(all...) && haveSecret(1, all...) })
	})
}

// A keyring does not grow with every host that has ever been a member.
func TestKeyringForgetsDeparted(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(3)
		bs[0].replace()
		w.within(10*time.Second, "one secret", func() bool { return haveSecret(1, bs...) })
		w.depart(bs[2], true, bs[0], bs[1])
		for _, b := range bs[:2] {
			if n := len(b.mesh.Keyring().Members); n != 2 {
				t.Errorf("%s has %d members in its keyring", b.name, n)
			}
		}
	})
}
