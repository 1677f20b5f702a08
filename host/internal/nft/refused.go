package nft

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/google/nftables"
)

// writeError is the failure of a write, as opposed to that of the read before it.
type writeError struct{ error }

func (e writeError) Unwrap() error { return e.error }

// IsRefused reports whether an error of [Writer.Reconcile] means that the kernel has refused a write. That excludes
// failed reads, timeouts, and tables that another process owns.
func IsRefused(err error) bool {
	_, written := errors.AsType[writeError](err)
	_, owned := errors.AsType[ownedError](err)
	return written && !owned && !errors.Is(err, os.ErrDeadlineExceeded)
}

// LacksChains reports whether the kernel has no chain in t's place, so that the table filters nothing. The table itself
// proves nothing, because an owner creates it empty. The result is false after an error.
func (t Table) LacksChains() (bool, error) {
	chains, err := NewConn().ListChainsOfTableFamily(t.Family)
	if err != nil {
		return false, fmt.Errorf("list the chains of table %s: %w", t.Name(), err)
	}
	name := t.ID().Name
	return !slices.ContainsFunc(chains, func(c *nftables.Chain) bool { return c.Table.Name == name }), nil
}
