package oplog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"weft/mesh/secret"
	"weft/peer"
)

// mergePool holds the oplogs that FuzzMerge merges, by authors with all kinds of behaviour.
type mergePool struct {
	secret  secret.Secret
	authors []logAuthor
	// how often all of an author's entries must be merged before their order no longer matters
	passes map[peer.ID]int
	all    []VerifiedEntry
	raw    int // total size of all
}

func newMergePool(f *testing.F) *mergePool {
	pool := &mergePool{secret: secret.New(), passes: make(map[peer.ID]int)}
	const (
		first  = 1 << 32
		second = 2 << 32

		syncRounds = 3 // no number of passes is enough, but hosts that sync still converge
	)
	add := func(passes int, write func(s logAuthor) [][]VerifiedEntry) {
		s := newLogAuthor(f, pool.secret)
		pool.authors, pool.passes[s.id.ID()] = append(pool.authors, s), passes
		for _, ps := range write(s) {
			pool.all = append(pool.all, ps...)
		}
	}
	names := func(n int) (ds []Draft) {
		for i := range n {
			ds = append(ds, Draft{KindName, fmt.Append(nil, i)})
		}
		return ds
	}
	grant := func(s string) Draft { return Draft{KindIPAM, []byte(s)} }

	// These authors lose g2 in their third epoch, and have the maximum of pending epochs.
	for range 2 {
		add(1, func(s logAuthor) (pss [][]VerifiedEntry) {
			for i, grants := range [maxPending][]string{{"g1"}, {"g1", "g2"}, {"g1"}, {"g1", "g2", "g3"}} {
				var ds []Draft
				for _, g := range grants {
					ds = append(ds, grant(g))
				}
				pss = append(pss, s.write(f, uint64(i+1)<<32, 1+len(grants), append(ds, names(2)...)...))
			}
			return pss
		})
	}
	// This author has the maximum of entries after a gap.
	add(1, func(s logAuthor) [][]VerifiedEntry {
		return [][]VerifiedEntry{s.write(f, first, 1, names(maxAfterGap)...)}
	})
	// This author has too many entries after a gap.
	add(2, func(s logAuthor) [][]VerifiedEntry {
		return [][]VerifiedEntry{s.write(f, first, maxAfterGap, names(maxAfterGap+20)...)}
	})
	// This author has too many pending epochs.
	add(2, func(s logAuthor) (pss [][]VerifiedEntry) {
		for i := range maxPending + 2 {
			pss = append(pss, s.write(f, uint64(i+1)<<32, 3, names(3)...))
		}
		return pss
	})
	// This author departs.
	add(1, func(s logAuthor) [][]VerifiedEntry {
		return [][]VerifiedEntry{s.write(f, first, 2, append(names(3), grant("g1"), Draft{Kind: KindDepart})...)}
	})
	// This author forks, and departs.
	add(2, func(s logAuthor) [][]VerifiedEntry {
		return [][]VerifiedEntry{s.write(f, first, 2, append(names(3), Draft{Kind: KindDepart})...), {s.entry(f, first, 3, Draft{KindName, []byte("other")})}}
	})
	// This author forks, in its snapshot and after it.
	add(2, func(s logAuthor) [][]VerifiedEntry {
		return [][]VerifiedEntry{s.write(f, first, 3, names(4)...), {s.entry(f, first, 2, Draft{KindName, []byte("other")}), s.entry(f, first, 4, Draft{KindName, []byte("third")})}}
	})
	// This author forks, and continues in a new epoch.
	add(2, func(s logAuthor) [][]VerifiedEntry {
		return [][]VerifiedEntry{s.write(f, first, 2, names(3)...), {s.entry(f, first, 3, Draft{KindName, []byte("other")})}, s.write(f, second, 2, names(2)...)}
	})
	// This author signs two grants with the same sequence number, and continues with one of them.
	add(syncRounds, func(s logAuthor) [][]VerifiedEntry {
		return [][]VerifiedEntry{s.write(f, first, 2, append(names(1), grant("g1"))...), {s.entry(f, first, 3, grant("g2"))}, s.write(f, second, 3, append(names(1), grant("g1"))...)}
	})

	for _, e := range pool.all {
		pool.raw += len(e.raw)
	}
	return pool
}

// A step of a fuzzed scenario is either the index of a pool entry to merge, or removeDeparted, which removes the
// oplogs of departed authors.
const removeDeparted = -1

// replica returns an empty replica with exactly enough room for all entries in the pool.
func (p *mergePool) replica(t *testing.T) *Replica {
	t.Helper()
	r := newReplica()
	r.bytes = maxTotalBytes - p.raw
	for _, s := range p.authors {
		if err := r.AddHost(s.id.Public(), &Change{}); err != nil {
			t.Fatal(err)
		}
	}
	return r
}

// play performs the steps. No author in the pool restarts after its departure.
func (p *mergePool) play(t *testing.T, r *Replica, steps ...int) {
	t.Helper()
	removed := func() (as []*feed) {
		for _, f := range r.feeds {
			if f.tombstone != nil {
				as = append(as, f)
			}
		}
		return as
	}

	before := removed()
	for _, i := range steps {
		if i >= 0 {
			if err := harmless(r.Merge(p.all[i], FromSync, &Change{})); err != nil {
				t.Fatal(err)
			}
			continue
		}

		for _, f := range r.feeds {
			d := f.effectiveDeparture()
			if d == nil {
				d = f.detachedTombstone
			}
			if d != nil && f.tombstone == nil {
				r.setTombstone(f, *d, &Change{})
			}
		}
		before = removed()
	}

	checkReplica(t, r, maxTotalBytes-p.raw)
	for _, f := range before {
		if f.tombstone == nil {
			t.Fatalf("the removed host %v lost its tombstone", peer.IDOf(f.key))
		}
	}
}

// harmless drops errors that are the author's fault.
func harmless(err error) error {
	if errors.Is(err, ErrMissingFacts) || errors.Is(err, ErrFork) {
		return nil
	}
	return err
}

// after returns the digest of the authors whose oplogs are complete after that many passes.
func (p *mergePool) after(r *Replica, passes int) (ms []Head) {
	for _, m := range r.Digest() {
		if p.passes[m.Author] <= passes && r.feeds[m.Author].countsInRoot() {
			ms = append(ms, m)
		}
	}
	return ms
}

// FuzzMerge merges the oplogs of several hosts in an order that the input chooses, with duplicates, and removes
// the oplogs of departed hosts at some point. The result is always the same, merging everything again changes
// nothing, and two replicas that each hold a part converge by syncing. Forks and entries over the limits may need
// a second pass.
func FuzzMerge(f *testing.F) {
	pool := newMergePool(f)
	var once []int
	for i := range pool.all {
		once = append(once, i)
	}
	f.Add([]byte{}, uint64(1))
	f.Add([]byte{0, 3, 0, 2, 0, 1, 0, 0, 0, 20, 0, 21, 0, 20}, uint64(2))
	f.Add([]byte{2, 90, 2, 89, 0xff, 0xff, 2, 88}, uint64(3))

	f.Fuzz(func(t *testing.T, first []byte, seed uint64) {
		if len(first) > 2*len(pool.all) {
			return
		}

		r := pool.replica(t)
		pool.play(t, r, slices.Concat(once, once)...)
		want := [...][]Head{1: pool.after(r, 1), 2: pool.after(r, 2)}

		var in []int
		for ; len(first) >= 2; first = first[2:] {
			if n := int(binary.BigEndian.Uint16(first)); n == 0xffff {
				in = append(in, removeDeparted)
			} else {
				in = append(in, n%len(pool.all))
			}
		}
		rng := rand.New(rand.NewPCG(seed, 0))
		shuffled := func() []int {
			steps := append(slices.Clone(once), removeDeparted, removeDeparted, removeDeparted)
			rng.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
			return steps
		}

		rest := shuffled()
		r = pool.replica(t)
		pool.play(t, r, in...)
		for i, steps := range [][]int{rest, once, once} {
			pool.play(t, r, steps...)
			passes := min(i+1, 2)
			if got := pool.after(r, passes); !slices.Equal(got, want[passes]) {
				t.Fatalf("the result depends on the order after %d passes:\n%v\n%v", i+1, got, want[passes])
			}
		}

		a, b := pool.replica(t), pool.replica(t)
		pool.play(t, a, slices.Concat(in, rest[:rng.IntN(len(rest)+1)])...)
		pool.play(t, b, shuffled()[:rng.IntN(len(rest)+1)]...)
		// Each round may reveal to a host that an epoch is incomplete, or fill the gap before the next entries
		// that it holds.
		for i := 0; i < 3 || (i < maxAfterGap && a.Root() != b.Root()); i++ {
			if err := errors.Join(harmless(syncTo(t, pool.secret, a, b)), harmless(syncTo(t, pool.secret, b, a))); err != nil {
				t.Fatal(err)
			}
		}
		if a.Root() != b.Root() {
			t.Fatalf("two replicas differ after a full sync:\n%v\n%v", a.Digest(), b.Digest())
		}

		for _, x := range []*Replica{a, b} {
			pool.play(t, x, removeDeparted)
		}
		if a.Root() != b.Root() {
			t.Fatal("removing departed oplogs makes the root hashes differ")
		}
	})
}

// syncTo gives to all the entries that it lacks and from has, as a sync does. A blocked epoch is not an error,
// because the epoch that completes it may arrive later.
func syncTo(t fataler, s secret.Secret, from, to *Replica) (err error) {
	t.Helper()
	es := slices.Concat(from.EntriesToSend(to.Digest(), peer.ID{})...)
	for _, e := range es {
		if e := to.Merge(provenEntry(t, s, e), FromSync, &Change{}); e != nil && e != ErrMissingFacts {
			err = errors.Join(err, e)
		}
	}

	// Keep the departures after a gap, as SettleDepartures does.
	for _, e := range es {
		if ep := to.feeds[e.Author].findEpoch(e.Epoch); ep != nil && string(ep.afterGap[e.Seq].raw) == string(e.raw) {
			to.addDetached(e, &Change{})
		}
	}
	dropCovered(to)
	return err
}

// provenEntry returns what VerifyEntries returns for a valid entry.
func provenEntry(t fataler, s secret.Secret, e Entry) VerifiedEntry {
	t.Helper()
	p := VerifiedEntry{Entry: e}
	if e.Kind == KindEpochHeader {
		g, err := VerifyEpochHeader(e, s)
		if err != nil {
			t.Fatal(err)
		}
		p.header = &g
	}
	return p
}
