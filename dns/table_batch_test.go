package dns

import (
	"slices"
	"strconv"
	"testing"
)

// A batched lookup gives the same results as looking up each name alone: at every depth of the trie, next to names that
// do not exist, and regardless of earlier lookups.
func TestBatchedLookupsMatchSingleLookups(t *testing.T) {
	check := func(tab *trie, ss []batchLookup) (found int) {
		t.Helper()
		tab.getAll(ss)
		for _, s := range ss {
			if want := tab.get(s.name); s.node != want {
				t.Fatalf("%s: found %+v, want %+v", fromWire(string(s.name)), s.node, want)
			}
			if s.node != nil && s.node.name != string(s.name) {
				t.Fatalf("a lookup of %s found %s instead", fromWire(string(s.name)), fromWire(s.node.name))
			}
			if s.node != nil {
				found++
			}
		}
		return found
	}

	const size = 20000
	names := newTrie()
	by := new(editToken)
	ss := make([]batchLookup, 32)
	for i := range ss {
		ss[i].name = []byte(toWire(strconv.Itoa(i) + ".weft.local."))
	}
	if n := check(names, ss); n != 0 {
		t.Errorf("found %d names in an empty trie, want 0", n)
	}

	for i := range size {
		if i == 10 {
			if n := check(names, ss); n != 10 {
				t.Errorf("the batch found %d names, want 10", n)
			}
		}
		names = names.set(toWire(strconv.Itoa(i)+".weft.local."), &node{entries: []entry{{data: "\x0a\x00\x00\x01"}}}, by)
	}

	for from := 0; from < 2*size; from += len(ss) {
		want := 0
		for i := range ss {
			// The names are in scattered order, and half of them do not exist.
			n := (from + i) * 7919 % (2 * size)
			if n < size {
				want++
			}
			ss[i].name = []byte(toWire(strconv.Itoa(n) + ".weft.local."))
		}
		if n := check(names, ss); n != want {
			t.Errorf("the batch found %d names, want %d", n, want)
		}
	}

	check(names, nil)
	empty := slices.Clone(ss)
	if n := check(newTrie(), empty); n != 0 {
		t.Errorf("found %d names in an empty trie with reused searches, want 0", n)
	}
}

// Nodes with the same hash are distinguished by their names.
func TestLookupsWithHashCollisions(t *testing.T) {
	names := newTrie()
	name := toWire("a.weft.local.")
	names = names.set(name, &node{}, new(editToken))
	first := names.get([]byte(name))
	chain := &names.branches[first.hash%rootSize].chains[first.hash/rootSize%branchSize]
	*chain = &node{hash: first.hash, name: toWire("b.weft.local."), next: first}

	ss := []batchLookup{{name: []byte(name)}}
	names.getAll(ss)
	if ss[0].node != first {
		t.Errorf("lookup behind a colliding node found %+v, want %+v", ss[0].node, first)
	}

	*chain = (*chain).chainWithout(name)
	names.getAll(ss)
	if ss[0].node != nil {
		t.Errorf("lookup of a removed name found %+v, want nil", ss[0].node)
	}
}
