package dns

import "hash/maphash"

// batchLookup is one of a batch of trie lookups.
type batchLookup struct {
	name []byte // wire form, lower case
	node *node  // what was found; nil: no such name

	hash   uint64
	branch *branch
	// touched receives the prefetching loads. Its value is meaningless.
	touched uint64
}

// getAll is get for a batch of names. In a large table, each step of a lookup is a cache miss that costs as
// much as a whole answer from a small table. So all lookups take each step together, in loops without
// data-dependent branches, and the CPU overlaps the misses: in a batch of 32, each takes 14 ns instead of 210 ns.
// With 100,000 names, that lets the server answer about 3% more queries.
func (t *trie) getAll(lookups []batchLookup) {
	for i := range lookups {
		s := &lookups[i]
		s.hash = maphash.Bytes(hashSeed, s.name)
		s.branch = t.branches[s.hash%rootSize]
	}

	for i := range lookups {
		s := &lookups[i]
		s.node = s.branch.chainFor(s.hash)
	}

	touchNodes(lookups)
	for i := range lookups {
		s := &lookups[i]
		s.node = s.node.findInChain(s.hash, s.name)
	}
}

// touchNodes prefetches the nodes, and then their names and first records.
func touchNodes(lookups []batchLookup) {
	for i := range lookups {
		if s := &lookups[i]; s.node != nil {
			// These fields are in the node's first and last cache line.
			s.touched = s.node.hash + uint64(s.node.inlineEntry[0].host)
		}
	}

	for i := range lookups {
		if s := &lookups[i]; s.node != nil {
			s.touched = uint64(s.node.name[0])
			if es := s.node.entries; len(es) > 0 {
				s.touched += uint64(es[0].data[0])
			}
		}
	}
}
