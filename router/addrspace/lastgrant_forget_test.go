package addrspace

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/testenv"
	"weft/ipam"
	"weft/router/statefile"
)

// A donor is restored from a backup. The recipient of its last grant has been reset and forgotten since.
//
//weft:stage long-simulations
func TestRestoredDonorOfForgottenRecipient(t *testing.T) {
	testenv.Heavy(t)
	for name, lost := range map[string]bool{"the grant reached no host": true, "the grant was replicated": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newCluster(t)
				h.permanent(3)
				donor, recipient := h.live[2], h.worker()
				file := filepath.Join(h.dir, donor.name, statefile.Name)
				synctest.Wait()
				backup, err := os.ReadFile(file)
				if err != nil {
					t.Fatal(err)
				}

				if lost {
					h.isolate(donor)
				}
				if _, err := donor.grantSpace(recipient.id.ID(), wholeRange); err != nil || donor.LastGrant().To != ipam.HostID(recipient.id.ID()) {
					t.Fatalf("no grant: %v", err)
				}
				time.Sleep(3 * time.Second)
				donor.lastGrant = donor.LastGrant()

				h.off(donor)
				h.net.SetGate(nil)
				time.Sleep(20 * time.Second)
				if err := errors.Join(os.WriteFile(file, backup, 0o600), h.reset(recipient)); err != nil {
					t.Fatal(err)
				}
				h.age()
				if !h.within(2*deadAfter, func() bool { return h.knownBy(recipient) == 0 }) {
					t.Fatal("the recipient is not forgotten")
				}

				h.start(donor, false)
				if !donor.MayBeStale() {
					t.Fatal("the restore goes unnoticed")
				}
				if !h.within(2*time.Minute, func() bool { return !donor.MayBeStale() }) {
					t.Errorf("the donor waits for a host that was reset: %q", donor.notices())
				}
				h.check()
			})
		})
	}
}
