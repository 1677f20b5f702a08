package mesh

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/mesh/secret"
	"weft/peer"
)

func (b *box) notices() string { return strings.Join(noticeTexts(b.mesh.State()), "\n") }

// agree reports whether the hosts form one mesh with one secret.
func agree(bs ...*box) bool { return oneMesh(bs...) && haveSecret(bs[0].mesh.Keyring().Number, bs...) }

// loseState removes all of a stopped host's state except the keyring, as the loss of state.db does.
func (b *box) loseState() {
	kept := b.disk.copy().buckets[bucketKeyring]
	b.disk = newDisk()
	b.disk.buckets[bucketKeyring] = kept
}

// runAdvice runs at b the evict commands that follow marker in a notice.
func (b *box) runAdvice(notice, marker string) {
	b.w.t.Helper()
	found := regexp.MustCompile(regexp.QuoteMeta(marker) + "`(weft evict [^`]+)`").FindStringSubmatch(notice)
	if found == nil {
		b.w.t.Fatalf("no command after %q in %q", marker, notice)
	}

	for command := range strings.SplitSeq(found[1], " && ") {
		ids, undo := strings.CutPrefix(strings.TrimPrefix(command, "weft evict "), "--undo ")
		for text := range strings.FieldsSeq(ids) {
			id, err := peer.ParseID(text)
			for _, h := range b.mesh.State().Hosts {
				if h.Record.Nickname == text {
					id, err = h.ID, nil
				}
			}

			if err == nil && undo {
				err = b.mesh.UndoEviction(id)
			} else if err == nil {
				err = b.mesh.ReplaceSecret(b.w.t.Context(), id)
			}
			if err != nil {
				b.w.t.Fatalf("%s: %v", command, err)
			}
		}
	}
}

// staysOut checks for a minute that x neither gets the secret of the hosts nor is admitted by them.
func (w *world) staysOut(x *box, bs ...*box) {
	w.t.Helper()
	for range 60 {
		for _, b := range bs {
			if b.sees(x) == Alive || x.mesh.Keyring().Includes(b.mesh.Keyring()) {
				w.t.Fatalf("%s admits %s or shares its secret\n%s", b.name, x.name, w.dump())
			}
		}
		advance(time.Second)
	}
}

// A member that was offline and is launched with the new token does not share that secret with the evicted host,
// even after a restart or when it rotates the secret itself.
func TestTokenIsNotSharedWithEvictedHost(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(3)
		a, away, lost := bs[0], bs[1], bs[2]
		away.stop()
		a.replace(lost)
		w.cut(bs[:1], bs[1:])

		away.launch(token(a))
		w.within(time.Minute, "the evicted host met", func() bool { return away.sees(lost) == Alive })
		w.staysOut(lost, a)

		away.kill()
		away.launch()
		w.staysOut(lost, a)

		away.replace()
		w.staysOut(lost, a)

		w.heal(bs[:1], bs[1:])
		w.within(time.Minute, "one secret", func() bool { return agree(a, away) })
		w.staysOut(lost, a, away)
	})
}

// Concurrent rotations do not undo an eviction, whichever side has the higher number, and an identity
// that joined on the side that the evicted host could reach does not survive either.
func TestRotationDoesNotUndoEviction(t *testing.T) {
	for _, tc := range []struct{ here, there int }{{0, 1}, {0, 3}, {3, 1}} {
		t.Run(fmt.Sprint(tc), func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				bs := w.meet(4)
				a, b, b2, lost, thief := bs[0], bs[1], bs[2], bs[3], w.box("thief")
				others := []*box{b, b2, lost, thief}

				w.cut(bs[:1], others)
				a.replace(lost)
				for range tc.here {
					a.replace()
				}
				for range tc.there {
					b.replace()
				}
				w.within(time.Minute, "the other secret", func() bool { return haveSecret(uint32(tc.there), b, b2, lost) })
				thief.launch(token(lost))
				w.within(time.Minute, "the second identity", func() bool { return b.sees(thief) == Alive })

				w.heal(bs[:1], others)
				w.within(time.Minute, "one secret", func() bool { return agree(a, b, b2) })

				b.replace()
				w.staysOut(lost, a, b, b2)
				w.staysOut(thief, a, b, b2)
			})
		})
	}
}

// Concurrent rotations merge automatically, and the hosts that joined with either secret stay members.
func TestConcurrentRotationsMerge(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(2)
		a, b, na, nb := bs[0], bs[1], w.box("new-a"), w.box("new-b")
		w.cut([]*box{a, na}, []*box{b, nb})
		a.replace()
		a.replace()
		b.replace()
		na.launch(token(a))
		nb.launch(token(b))
		w.within(time.Minute, "the joins", func() bool { return a.sees(na) == Alive && b.sees(nb) == Alive })

		w.heal([]*box{a, na}, []*box{b, nb})
		w.within(time.Minute, "one secret", func() bool { return agree(a, b, na, nb) && haveSecret(2, a) })

		b.replace()
		w.within(time.Minute, "the next secret", func() bool { return agree(a, b, na, nb) })
	})
}

// An eviction that an evicted host issues to a member that was offline does not spread. That member keeps the
// eviction until the operator runs the command that its status prints.
func TestEvictionByEvictedHostDoesNotSpread(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(4)
		a, b, away, lost := bs[0], bs[1], bs[2], bs[3]
		w.cut(bs[:2], bs[2:])
		a.replace(lost)
		lost.replace()
		lost.replace(b)
		w.within(10*time.Second, "the secret of the evicted host", func() bool { return haveSecret(2, away, lost) })

		w.heal(bs[:2], bs[2:])
		w.within(time.Minute, "the dispute reported", func() bool { return strings.Contains(away.notices(), "disputed eviction") })
		w.staysOut(lost, a, b, away)
		if a.sees(b) != Alive || away.sees(b) != Evicted {
			t.Fatalf("the eviction has spread, or was lifted automatically\n%s", w.dump())
		}

		if err := away.mesh.UndoEviction(lost.id.ID()); err == nil {
			t.Error("a final eviction was undone")
		}

		away.runAdvice(away.notices(), "all hosts. If not, run ")
		w.within(time.Minute, "one mesh", func() bool { return agree(a, b, away) && !strings.Contains(away.notices(), "disputed") })
	})
}

// Mutual evictions are reported with a command that works, and no honest host is told to reset itself.
func TestMutualEviction(t *testing.T) {
	for name, victims := range map[string]int{"of one host": 1, "of all others": 2} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				bs := w.meet(4)
				a, b, away, lost := bs[0], bs[1], bs[2], bs[3]
				w.cut(bs[:2], bs[2:])
				a.replace(lost)
				lost.replace(bs[:victims]...)
				w.within(10*time.Second, "the other eviction", func() bool { return away.sees(a) == Evicted })

				w.heal(bs[:2], bs[2:])
				for _, x := range bs[:2] {
					w.within(2*time.Minute, "a report at "+x.name, func() bool { return strings.Contains(x.notices(), "mutual eviction") })
				}
				w.staysOut(lost, a, b)
				if !strings.Contains(a.notices(), "run `weft doctor` here next") {
					t.Errorf("the host that may lose its addresses is not sent to doctor: %s", a.notices())
				}
				for _, x := range bs[:2] {
					if strings.Contains(x.notices(), "("+x.name+") was evicted") {
						t.Errorf("an honest host is told to reset: %s", x.notices())
					}
				}

				away.runAdvice(b.notices(), "("+away.name+"): ")
				if victims > 1 {
					w.within(2*time.Minute, "the remaining dispute", func() bool { return strings.Contains(away.notices(), "disputed") })
					away.runAdvice(away.notices(), "all hosts. If not, run ")
				}
				w.within(2*time.Minute, "one mesh, and no report", func() bool {
					return agree(a, b, away) && !strings.Contains(a.notices()+b.notices()+away.notices(), " eviction: ")
				})
				w.staysOut(lost, a, b, away)
			})
		})
	}
}

// An eviction survives the loss or restoration of the state, even if release 0.2.0 wrote it.
func TestEvictionSurvivesStateLoss(t *testing.T) {
	for _, how := range []string{"lost", "restored", "upgraded and lost"} {
		t.Run(how, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				bs := w.meet(3)
				a, b, lost := bs[0], bs[1], bs[2]
				advance(time.Second)
				backup := b.disk.copy()
				a.replace(lost)
				w.within(10*time.Second, "the eviction", func() bool { return agree(a, b) })
				b.stop()
				w.cut(bs[:1], bs[1:])
				if how == "upgraded and lost" {
					delete(b.disk.buckets, bucketKeyring)
					b.launch()
					advance(time.Second)
					b.stop()
				}

				b.loseState()
				if how == "restored" {
					backup.buckets[bucketKeyring] = b.disk.buckets[bucketKeyring]
					b.disk = backup
				}

				b.join(lost, a)
				w.staysOut(lost, b)

				w.heal(bs[:1], bs[1:])
				w.within(2*time.Minute, "one mesh", func() bool { return agree(a, b) && haveSecret(1, a) })
			})
		})
	}
}

// What release 0.2.0 adds to the state after a downgrade is merged with the keyring that it ignores.
func TestKeyringAfterDowngrade(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(3)
		a := bs[0]
		a.replace(bs[1])
		a.stop()
		old, err := secret.ParseKeyring(a.disk.buckets[bucketMesh][keyKeyring])
		if err != nil || !old.HasEvicted(bs[1].id.ID()) {
			t.Fatalf("release 0.2.0 reads the keyring %v, %v; want it to list the eviction", old, err)
		}

		old = old.Replace(old.Members, []peer.ID{bs[2].id.ID()})
		a.disk.buckets[bucketMesh][keyKeyring] = old.Encode()
		a.launch()
		if k := a.mesh.Keyring(); !k.Current.Equal(old.Current) || !k.IsFinal(bs[1].id.ID()) || !k.HasEvicted(bs[2].id.ID()) {
			t.Errorf("after the upgrade: %v", k)
		}
	})
}

// Arrivals lists the hosts that joined after this one, and survives a restart.
func TestArrivals(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(2)
		advance(time.Minute)
		since := time.Now()
		for _, name := range []string{"first", "second", "evicted"} {
			advance(time.Minute)
			bs = append(bs, w.box(name))
			bs[len(bs)-1].join(bs[0])
			w.within(time.Minute, "the join", func() bool { return oneMesh(bs...) })
		}
		bs[1].replace(bs[4])
		w.within(time.Minute, "the eviction", func() bool { return agree(bs[:4]...) })

		bs[1].kill()
		bs[1].launch()
		for b, want := range map[*box][]string{bs[1]: {"second", "first"}, bs[2]: {"second"}} {
			var got []string
			for _, a := range b.mesh.Arrivals(since) {
				got = append(got, a.Nickname)
			}
			if !slices.Equal(got, want) {
				t.Errorf("%s lists %q, want %q", b.name, got, want)
			}
		}
	})
}

// A restarted member learns which host answers at its target, and has no notice about it if that host is evicted.
func TestEvictedTargetIsNoFault(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(3)
		a, b, lost := bs[0], bs[1], bs[2]
		a.replace(lost)
		w.within(10*time.Second, "the eviction", func() bool { return agree(a, b) })

		b.stop()
		b.join(lost, a)
		w.within(time.Minute, "the refusal", func() bool {
			for _, target := range b.mesh.Targets() {
				if target.Peer == lost.id.ID() && target.Reason == WrongSecret {
					return true
				}
			}
			return false
		})
		for _, n := range b.mesh.State().Notices {
			if n.Code == NoticeJoinFailed {
				t.Errorf("the evicted target has a notice: %v", n)
			}
		}
	})
}

// Both remedies in the error of an eviction that cannot be saved bring it to all members.
func TestEvictionOnFullDisk(t *testing.T) {
	for _, remedy := range []string{"on another host", "once the directory is writable"} {
		t.Run(remedy, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				bs := w.meet(3)
				full, b, lost := bs[0], bs[1], bs[2]
				failWrites := func(err error) {
					full.disk.mu.Lock()
					defer full.disk.mu.Unlock()
					full.disk.fail = err
				}

				failWrites(errors.New("no space left"))
				err := full.mesh.ReplaceSecret(t.Context(), lost.id.ID())
				if err == nil || !strings.Contains(err.Error(), "may not learn") || !strings.Contains(err.Error(), remedy) {
					t.Fatalf("the eviction returned %v, want a warning about the other hosts, and the remedy", err)
				}

				if remedy == "on another host" {
					b.replace(lost)
					w.within(time.Minute, "the eviction", func() bool { return b.sees(lost) == Evicted })
				}
				failWrites(nil)
				// The router does this every 30 s.
				full.mesh.Refresh()
				w.within(time.Minute, "one secret", func() bool { return agree(full, b) })
				w.staysOut(lost, full, b)
			})
		})
	}
}
