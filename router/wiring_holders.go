package router

import (
	"weft/host"
	"weft/internal/dualstack"
	"weft/router/internal/holders"
)

func (w *wiring) newHolders() *holders.Registry {
	return holders.New(&w.entries, holders.Options{
		Self:   w.id.ID(),
		IPv6:   dualstack.ForMesh(w.member.Secret.MeshID().Control()),
		Kernel: w.host,
		Log:    w.log,
		Local:  w.containers.AddrHolders,
	})
}

// observeHolders follows the holders of addresses, and returns the policy to enforce. The caller has read the local
// containers already, so the plan admits none that the holders do not know. applyMu must be held.
func (r *reconciler) observeHolders(v *view) *host.Policy {
	claims, _ := resolveClaims(v.Folded.Claims)
	r.holders.Update(holders.Inputs{State: v.State, Ring: v.Ring, Claims: claims})
	return r.policy.Plan(r.holders.Resolve)
}
