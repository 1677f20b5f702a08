package addrspace

import (
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/testenv"
)

// A host is reset, forgotten, and then restored from a backup in which it owns space. It reaches only a member that
// joined after it was forgotten, and so has no tombstone. The base alone must tell it that the space is gone.
func TestResetHostIsRestoredAfterForgetting(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(1)
		server, worker := h.live[0], h.worker()
		dir, backup := filepath.Join(h.dir, worker.name), t.TempDir()
		if err := os.CopyFS(backup, os.DirFS(dir)); err != nil {
			t.Fatal(err)
		}

		if err := h.reset(worker); err != nil {
			t.Fatal(err)
		}
		h.age()
		if !h.within(2*deadAfter, func() bool { return !server.knows(worker) }) {
			t.Fatal("the worker is not forgotten")
		}

		newcomer := h.add(time.Hour)
		time.Sleep(5 * time.Second)
		if err := os.CopyFS(dir, os.DirFS(backup)); err != nil {
			t.Fatal(err)
		}
		h.net.SetGate(func(src, dst netip.Addr) bool { return !server.has(src) && !server.has(dst) })
		// The first live host is the target.
		h.live = []*node{newcomer, server}
		h.start(worker, false)
		if !h.within(time.Minute, func() bool { return worker.view().Ledger.Base() != nil && !worker.MayBeStale() }) {
			t.Fatal("the restored host does not sync with the new member")
		}
		h.check()

		h.net.SetGate(nil)
		if !h.within(2*time.Minute, func() bool { return worker.view().Folded.Gone[worker.id.ID()] }) {
			t.Error("the restored host does not learn that it was reset")
		}
		h.check()
	})
}
