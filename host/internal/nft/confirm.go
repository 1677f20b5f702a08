package nft

import "slices"

// confirmWrite returns the result of a transaction that was to change t from have to want, and ended with err. If its
// replies were lost, only the table itself shows whether the kernel has committed it.
func (t Table) confirmWrite(err error, want, have KernelTable) error {
	if !repliesLost(err) {
		return err
	}
	current, readErr := t.Read(NewConn())
	if readErr == nil && current.reflectsChange(want, have) {
		return nil
	}
	return err
}

// reflectsChange reports whether k shows a completed change from have to want: it has everything in want, and nothing
// that is only in have. Both may be parts of a table, so k may have more.
func (k KernelTable) reflectsChange(want, have KernelTable) bool {
	for name, wanted := range want.Chains {
		c, exists := k.Chains[name]
		if !exists || c.hookSpec != wanted.hookSpec || !slices.Equal(c.ruleKeys, wanted.ruleKeys) {
			return false
		}
	}

	// Each set must have gained its new elements and lost the deleted ones.
	for name, wanted := range want.Sets {
		s := k.Sets[name]
		if s.Def != wanted.Def || len(elementsNotIn(wanted.Elements, s.Elements)) > 0 {
			return false
		}
		if hasLeftover(have.Sets[name].Elements, wanted.Elements, s.Elements) {
			return false
		}
	}

	return !hasLeftover(have.Chains, want.Chains, k.Chains) && !hasLeftover(have.Sets, want.Sets, k.Sets)
}

// hasLeftover reports whether now has a key that is in have but not in want.
func hasLeftover[V any](have, want, now map[string]V) bool {
	for key := range have {
		_, wanted := want[key]
		_, exists := now[key]
		if exists && !wanted {
			return true
		}
	}
	return false
}
