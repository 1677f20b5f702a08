package dns

import "hash/maphash"

// trie is a persistent map from names in wire form to nodes: two levels of branches by the hash of
// the name, and then chains. A change copies the first level (16 KiB), one branch (1 KiB) and at
// most one chain, and shares everything else with the trie before, which stays as it was. So a
// change costs the same in a table of ten names and of a hundred thousand, and readers need no
// lock.
type trie struct {
	branches [rootSize]*branch // none is nil
	editedBy *editToken
}

const rootSize, branchSize = 2048, 128

// branch has the first node of each chain.
type branch struct {
	chains   [branchSize]*node
	editedBy *editToken // the edit that may modify the branch in place
}

// editToken is an ownership token. An edit modifies its own branches in place, so it copies each at most once.
type editToken struct{ _ byte }

var hashSeed = maphash.MakeSeed()

func newTrie() *trie {
	t, empty := new(trie), new(branch)
	for i := range t.branches {
		t.branches[i] = empty
	}
	return t
}

// get finds a name in wire form and lower case. It allocates nothing.
func (t *trie) get(name []byte) *node {
	h := maphash.Bytes(hashSeed, name)
	return t.branches[h%rootSize].chainFor(h).findInChain(h, name)
}

func (b *branch) chainFor(hash uint64) *node { return b.chains[hash/rootSize%branchSize] }

// findInChain returns the node with this name in a chain, or nil.
func (n *node) findInChain(hash uint64, name []byte) *node {
	for n != nil && (n.hash != hash || n.name != string(name)) {
		n = n.next
	}
	return n
}

// set returns a trie that maps name to n, or lacks name if n is nil. A node belongs to one name.
func (t *trie) set(name string, n *node, by *editToken) *trie {
	if t.editedBy != by {
		t = &trie{branches: t.branches, editedBy: by}
	}

	hash := maphash.String(hashSeed, name)
	b := t.branches[hash%rootSize]
	if b.editedBy != by {
		b = &branch{chains: b.chains, editedBy: by}
		t.branches[hash%rootSize] = b
	}

	rest := b.chainFor(hash).chainWithout(name)
	if n != nil {
		n.hash, n.name, n.next = hash, name, rest
		rest = n
	}
	b.chains[hash/rootSize%branchSize] = rest
	return t
}

// chainWithout returns the chain without a name, copying the nodes before it.
func (n *node) chainWithout(name string) *node {
	switch {
	case n == nil:
		return nil
	case n.name == name:
		return n.next
	}

	rest := n.next.chainWithout(name)
	if rest == n.next {
		return n
	}
	to := *n
	to.next = rest
	return &to
}

// forEachDifferent calls visit for every name whose node differs between the tries, passing nil for a missing node. Shared
// branches are skipped.
func (t *trie) forEachDifferent(other *trie, visit func(name string, was, is *node)) {
	for i, old := range t.branches {
		if old == other.branches[i] {
			continue
		}

		for k, was := range old.chains {
			is := other.branches[i].chains[k]
			if was == is {
				continue
			}

			for n := is; n != nil; n = n.next {
				if before := was.findInChain(n.hash, []byte(n.name)); before != n {
					visit(n.name, before, n)
				}
			}
			for n := was; n != nil; n = n.next {
				if is.findInChain(n.hash, []byte(n.name)) == nil {
					visit(n.name, n, nil)
				}
			}
		}
	}
}

// forEach calls f for every name, in no order.
func (t *trie) forEach(f func(name string, n *node)) {
	newTrie().forEachDifferent(t, func(name string, _, n *node) { f(name, n) })
}
