package router

import (
	"fmt"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"time"

	"weft/router/core"
	"weft/router/plan"
)

// verifiesPasses is for tests. The name lacks the prefix WEFT_, because it is no setting.
var verifiesPasses = os.Getenv("WEFTTEST_VERIFY") != ""

// verify follows a partial reconciliation with a full one if verifiesPasses is set, and panics if their results differ.
// announces says whether the partial one has written to the oplog. applyMu must be held.
func (r *reconciler) verify(partial *view, announces bool) []error {
	if !verifiesPasses || !partial.isPartial {
		return nil
	}
	full, errs := r.compareWithFull(partial, announces)
	return append(errs, r.apply(full)...)
}

// compareWithFull is the part of verify that changes nothing in the kernel.
func (r *reconciler) compareWithFull(partial *view, announces bool) (full *view, errs []error) {
	fingerprint := r.networks.Fingerprint()
	if announces {
		r.networks.Invalidate()
		errs = r.announce(false)
	}
	full = r.computeView()

	got, want := partial.outcome(partial), full.outcome(partial)
	sameInputs := fingerprint == r.networks.Fingerprint() && full.Ledger == partial.Ledger &&
		core.SameMembers(full.State, partial.State)
	if sameInputs && !reflect.DeepEqual(got, want) {
		// Any other input may have changed meanwhile too. Then its request for a full reconciliation is on its way.
		time.Sleep(time.Second)
		if core.Cause(r.pending.Load())&fullCauses == 0 {
			panic(fmt.Sprintf("a partial reconciliation has planned\n%+v\nbut a full one\n%+v", got, want))
		}
	}
	return full, errs
}

// outcome returns what v plans for the workloads of another view. Workloads change at any time, and both kinds of
// reconciliation read them alike, in completeView.
func (v *view) outcome(other *view) []any {
	in, of := v.inputs, other.inputs
	in.Local, in.RecentlyReleased, in.GraceOver, in.Exposed = of.Local, of.RecentlyReleased, of.GraceOver, of.Exposed
	in.Policy, in.IPv6, in.Access, in.Routes = of.Policy, of.IPv6, of.Access, of.Routes
	p := plan.Make(in, v.meshPlan)

	// A client's remembered endpoint changes without a cause. Only a new device needs it, and gets a full pass.
	clients := slices.Clone(p.Clients.Peers)
	for i := range clients {
		clients[i].Endpoint, clients[i].Keepalive = netip.AddrPort{}, 0
	}
	return []any{p.Host, p.Peers, clients, v.LostAllocs, v.Directory.Networks, v.Folded.Claims, len(v.members)}
}
