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

// editToken identifies one [Edit]. Each shared structure notes the edit that has created it, which may modify it in
// place and so copies it at most once. The field gives each token its own address.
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
func (t *trie) set(name string, n *node, token *editToken) *trie {
	// Copy the root and the branch, unless this edit has done so already. Earlier tables still use the originals.
	if t.editedBy != token {
		t = &trie{branches: t.branches, editedBy: token}
	}

	hash := maphash.String(hashSeed, name)
	b := t.branches[hash%rootSize]
	if b.editedBy != token {
		b = &branch{chains: b.chains, editedBy: token}
		t.branches[hash%rootSize] = b
	}

	// Remove the name's old node from its chain, and put the new one in front.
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
	copied := *n
	copied.next = rest
	return &copied
}

// forEachDifferent calls visit for every name whose node differs between t and other, passing nil for a missing node.
// Branches and chains that the tries share are skipped, so the cost follows the number of changes.
func (t *trie) forEachDifferent(other *trie, visit func(name string, before, after *node)) {
	for i, old := range t.branches {
		if old == other.branches[i] {
			continue
		}

		for k, oldChain := range old.chains {
			newChain := other.branches[i].chains[k]
			if oldChain == newChain {
				continue
			}

			// Report the names that are new or have another node, and then those that have disappeared.
			for n := newChain; n != nil; n = n.next {
				if before := oldChain.findInChain(n.hash, []byte(n.name)); before != n {
					visit(n.name, before, n)
				}
			}
			for n := oldChain; n != nil; n = n.next {
				if newChain.findInChain(n.hash, []byte(n.name)) == nil {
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
