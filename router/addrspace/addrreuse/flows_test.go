package addrreuse

import (
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"

	"weft/host"
	"weft/router/payload"
)

// brokenKernel fails to end flows, and reports each attempt.
type brokenKernel struct{ attempts chan host.Released }

func (brokenKernel) TracksRemote(netip.Addr) bool { return true }

func (k brokenKernel) EndReleasedFlows(r host.Released) error {
	k.attempts <- r
	return errors.New("no conntrack")
}

// The flows of a released address end in the background, without waiting for its reuse. A failure is logged once.
func TestRunEndsReleasedFlows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, kernel := newWorld(t), brokenKernel{make(chan host.Released, 8)}
		var log strings.Builder
		w.r.opts.Kernel, w.r.opts.Log = kernel, slog.New(slog.NewTextHandler(&log, nil))
		go func() { _ = w.r.Run(t.Context()) }()
		pass := func(local ...payload.Holder) host.Released {
			t.Helper()
			w.local = local
			w.r.Update(w.in)
			w.r.BeforeFirewall()
			w.r.AfterFirewall(true)
			synctest.Wait()
			if len(kernel.attempts) != 1 {
				t.Fatalf("%d attempts to end flows, want 1", len(kernel.attempts))
			}
			return <-kernel.attempts
		}

		if got := pass(holder("0.5", "web", "")); got.Has(addr("0.5")) || !got.Has(addr("0.6")) || got.Only.IsValid() {
			t.Error("at the start, the flows of all unused addresses must end, and no others")
		}
		if got := pass(); got.Only != addr("0.5") || !got.Has(got.Only) || got.Reused(got.Only) {
			t.Errorf("after a release, the flows of %v end, want those of the released address", got.Only)
		}
		if n := strings.Count(log.String(), "no conntrack"); n != 1 {
			t.Errorf("the failure is logged %d times, want once", n)
		}
	})
}

func TestUntrackedAddressWaitsOnlyUntilItIsReused(t *testing.T) {
	w := newWorld(t)
	w.local = []payload.Holder{holder("0.1", "a", ""), holder("0.2", "b", "")}
	w.pass("at startup", endedFlows{})
	<-w.r.flows.wake

	w.local = w.local[:1]
	w.update()
	w.r.AfterFirewall(false)
	if len(w.r.flows.wake) > 0 {
		t.Error("the conntrack table is listed for an untracked address")
	}

	w.local = append(w.local, holder("0.2", "c", ""))
	w.pass("at the reuse", endedFlows{beforeFirewall: "0.2"})
}
