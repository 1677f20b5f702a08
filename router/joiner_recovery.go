package router

import (
	"bytes"
	"context"
	"os"
	"path/filepath"

	"weft/router/membership"
)

// maintainRecoveryFile keeps the recovery file current until ctx is canceled. That file lists the peers' addresses, the
// targets and the last grant, with which this host finds its mesh again if it loses its state file.
func (j *joiner) maintainRecoveryFile(ctx context.Context) error {
	// A file that cannot be read is replaced.
	written, _ := os.ReadFile(filepath.Join(j.opts.StateDir, membership.RecoveryFile))
	recoveryTargets := j.member.Borrowed
	failing := false
	// While the state may be stale, the file may know more than the state does, and must not be overwritten.
	stateIsCurrent := func() bool {
		staleness, _ := j.db.Staleness()
		return staleness == "" && !j.view.Load().State.Genesis.IsZero()
	}

	for j.reconciled.Until(ctx, stateIsCurrent) == nil {
		nextReconciliation := j.reconciled.Next()
		// If this launch has recovered from the file, the addresses that it took from there have done their job.
		if len(recoveryTargets) > 0 {
			j.dropTargets(recoveryTargets)
			recoveryTargets = nil
		}

		content := j.member.RecoveryContent(j.view.Load().members, j.givenTargets(), j.space.LastGrant())
		if !bytes.Equal(content, written) {
			write := func() error { return membership.WriteRecovery(j.opts.StateDir, content) }
			// The write must not follow a reset, which has to leave no file behind.
			err := j.reconciler.unlessStopped(write)
			if err == nil {
				written = content
			} else if !failing {
				// Only the first of a series of failures is logged.
				j.log.Warn("cannot save the peers' addresses for recovery; retrying", "err", err)
			}
			failing = err != nil
		}

		select {
		case <-ctx.Done():
		case <-nextReconciliation:
		}
	}
	return nil
}

// dropTargets forgets the addresses that were only needed for a recovery.
func (j *joiner) dropTargets(addrs []string) {
	_ = j.mesh.RemoveTargets(addrs) // the operator may have forgotten them already
	if err := j.saveTargets(nil); err != nil {
		j.log.Warn("cannot save the targets", "err", err)
	}
}
