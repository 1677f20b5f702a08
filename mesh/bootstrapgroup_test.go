package mesh

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

func without(bs []*box, x *box) []*box {
	return slices.DeleteFunc(slices.Clone(bs), func(b *box) bool { return b == x })
}

func (w *world) quietBoxes(n int) (bs []*box) {
	w.log = slog.New(slog.DiscardHandler)
	for i := range n {
		bs = append(bs, w.box(fmt.Sprintf("host%d", i+1)))
	}
	return bs
}

// Hosts that each list all the others form one mesh, regardless of list order and launch order. None of them
// bootstraps a mesh during a partition.
func TestBootstrapWhenHostsListEachOther(t *testing.T) {
	for seed, n := range []int{2, 2, 3, 4, 5, 10} {
		t.Run(fmt.Sprintf("%d hosts, seed %d", n, seed), func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				rng := rand.New(rand.NewPCG(uint64(seed), 0))
				bs := w.quietBoxes(n)
				side := seed % 2 * (1 + rng.IntN(n-1))
				w.cut(bs[:side], bs[side:])
				for _, i := range rng.Perm(n) {
					line := without(bs, bs[i])
					rng.Shuffle(len(line), func(i, j int) { line[i], line[j] = line[j], line[i] })
					bs[i].named(line)
					advance(time.Duration(rng.IntN(3000)) * time.Millisecond)
				}

				if side > 0 {
					w.assertNoMesh(bs)
					w.heal(bs[:side], bs[side:])
				}
				w.within(backoffMax+30*time.Second, "one mesh", func() bool {
					_, same := genesis(bs...)
					return same && oneMesh(bs...)
				})
			})
		})
	}
}

func (w *world) assertNoMesh(bs []*box) {
	w.t.Helper()
	advance(30 * time.Second)
	for _, b := range bs {
		if f := b.mesh.State().Genesis; !f.IsZero() {
			w.t.Fatalf("%s is in mesh %v", b.name, f)
		}
	}
}

// Peer lists that do not describe one closed group create no mesh. Otherwise both ends of a chain could create
// one, as could hosts whose token names an unreachable member.
func TestBootstrapRequiresMatchingPeerLists(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.quietBoxes(7)
		chain, pair := bs[:4], bs[4:6]
		for i, b := range chain {
			b.named(without(chain[max(0, i-1):min(len(chain), i+2)], b))
		}
		for _, b := range pair {
			b.named(without(pair, b), func(o *Options) { o.Targets = append(slices.Clone(o.Targets), bs[6].target()) })
		}
		w.assertNoMesh(bs[:6])
	})
}

// A host that cannot create the mesh, such as an observer, defers to the next host. If none can, one of them
// reports why.
func TestBootstrapSkipsObservers(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.quietBoxes(3)
		slices.SortFunc(bs, func(a, b *box) int { return a.id.ID().Compare(b.id.ID()) })
		for _, b := range bs {
			b.named(without(bs, b), func(o *Options) {
				o.NewGenesis = func() (Genesis, error) { return Genesis{}, errors.New("it is an observer") }
			})
		}
		w.assertNoMesh(bs)
		if !strings.Contains(bs[0].notices(), "it is an observer") {
			t.Errorf("the reason is not reported: %q", bs[0].notices())
		}

		bs[2].kill()
		bs[2].named(bs[:2])
		w.within(time.Minute, "one mesh", func() bool {
			f, same := genesis(bs...)
			return same && f.Creator == bs[2].id.ID()
		})
	})
}
