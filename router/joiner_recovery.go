package router

import (
	"bytes"
	"context"
	"os"
	"path/filepath"

	"weft/router/internal/membership"
)

// maintainRecoveryFile updates the recovery file after each reconciliation that changes it, until ctx is canceled.
func (j *joiner) maintainRecoveryFile(ctx context.Context) error {
	// A file that cannot be read is replaced.
	written, _ := os.ReadFile(filepath.Join(j.opts.StateDir, membership.RecoveryFile))
	borrowed := j.member.Borrowed
	failing := false
	// While the state may be stale, the file may know more.
	current := func() bool {
		doubt, _ := j.db.Doubt()
		return doubt == "" && !j.view.Load().State.Founding.IsZero()
	}

	for j.reconciled.Until(ctx, current) == nil {
		again := j.reconciled.Next()
		if len(borrowed) > 0 {
			j.dropTargets(borrowed)
			borrowed = nil
		}

		content := j.member.RecoveryContent(j.view.Load().members, j.givenTargets(), j.space.LastGrant())
		if !bytes.Equal(content, written) {
			write := func() error { return membership.WriteRecovery(j.opts.StateDir, content) }
			// A reset must leave no file behind.
			err := j.reconciler.unlessStopped(write)
			if err == nil {
				written = content
			} else if !failing {
				j.log.Warn("cannot save the peers' addresses for recovery; retrying", "err", err)
			}
			failing = err != nil
		}

		select {
		case <-ctx.Done():
		case <-again:
		}
	}
	return nil
}

// dropTargets forgets the addresses that were only needed for a recovery.
func (j *joiner) dropTargets(addrs []string) {
	_ = j.mesh.Forget(addrs) // the operator may have been faster
	if err := j.saveTargets(nil); err != nil {
		j.log.Warn("cannot save the targets", "err", err)
	}
}
