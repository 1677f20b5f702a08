package router

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
)

// keepRecoveryFile updates the file after each pass that changes it, until ctx is canceled.
func (j *joiner) keepRecoveryFile(ctx context.Context) error {
	written, _ := os.ReadFile(filepath.Join(j.o.StateDir, recoveryFile)) // otherwise it is replaced
	borrowed, failing := j.member.Borrowed, false
	// While the state may be stale, the file may know more.
	current := func() bool {
		doubt, _ := j.db.Doubt()
		return doubt == "" && !j.view.Load().State.Founding.IsZero()
	}
	for j.passes.Until(ctx, current) == nil {
		again := j.passes.Next()
		if len(borrowed) > 0 {
			j.dropTargets(borrowed)
			borrowed = nil
		}
		if content := j.recoveryContent(j.view.Load()); !bytes.Equal(content, written) {
			err := j.writeRecovery(content)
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
	if err := j.changeTargets(nil); err != nil {
		j.log.Warn("cannot save the targets", "err", err)
	}
}

// recoveryContent returns what the file should hold, or nil if this host knows no other.
func (j *joiner) recoveryContent(v *view) []byte {
	rec := recovery{Mesh: j.member.Secret.MeshID().String(), Init: j.member.Init}
	rec.LastGrant = recordGrant(j.space.LastGrant())
	rec.Peers = recentPeers(v.members)
	if len(rec.Peers) == 0 {
		return nil
	}
	for _, t := range j.mesh.Targets() {
		rec.Targets = append(rec.Targets, t.Given)
	}
	b, _ := json.Marshal(rec) // strings always encode
	return append(b, '\n')
}

// writeRecovery replaces the file, or removes it if content is nil.
func (j *joiner) writeRecovery(content []byte) error {
	return j.reconciler.unlessStopped(func() error { // a reset must leave no file behind
		if content == nil {
			return removeRecovery(j.o.StateDir)
		}
		return WriteFileDurable(filepath.Join(j.o.StateDir, recoveryFile), content)
	})
}
