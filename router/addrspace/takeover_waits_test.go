package addrspace

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/testenv"
)

// A takeover by majority would wait forever for a dead host that cannot be removed, so only a forced one is decided.
//
//weft:stage long-simulations
func TestRemovalBesideOversizedHost(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h, b, _, _ := crowded(t)
		small := h.visitor()
		h.vanish(small)
		time.Sleep(deadAfter + 15*time.Second)

		_, err := b.RemovePeer(t.Context(), small.name, false)
		_, errDead := b.RemoveDead(t.Context(), time.Minute, false)
		for _, err := range []error{err, errDead} {
			if err == nil || !strings.Contains(err.Error(), "only has room") || len(b.view().Ledger.Takeovers()) > 0 {
				t.Fatalf("the removal returned %v", err)
			}
		}

		if _, err := b.RemovePeer(t.Context(), small.name, true); err != nil {
			t.Errorf("with --force, as the hint says: %v", err)
		}
	})
}
