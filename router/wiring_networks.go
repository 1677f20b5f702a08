package router

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
	"weft/router/attach"
	"weft/router/internal/dockersetup"
	"weft/router/internal/networks"
	"weft/router/payload"
	"weft/router/report"
	"weft/router/space"
	"weft/router/statefile"
)

// newNetworks creates the first component, so its callbacks must not be method values of the others.
func (w *wiring) newNetworks() (*networks.Tracker, error) {
	members := func() ([]mesh.Host, bool) {
		if v := w.view.Load(); v != nil {
			st := w.mesh.State()
			// A removed host that has just returned still announces the subnets that were freed.
			unaware := func(h mesh.Host) bool { return checksNames(h) && space.TakenBy(v.State, v.Ledger, h.ID) != "" }
			return slices.DeleteFunc(v.membersOf(st), unaware), true
		}
		return slices.DeleteFunc(slices.Clone(w.mesh.State().Hosts), func(h mesh.Host) bool { return h.Self }), false
	}
	// The API proxy names its networks after their subnet, and such a name identifies nothing.
	local := func() []payload.Network {
		return slices.DeleteFunc(w.containers.Networks().Named(), func(n payload.Network) bool {
			return n.Name == dockersetup.NetworkName(n.Subnet)
		})
	}
	addresses := func() networks.Space {
		hosts, _ := members()
		legacy := func(h mesh.Host) bool { return !h.Record.Has(mesh.FeatureNetworks) }
		choosesAlone := func(h mesh.Host) bool { return h.Liveness == mesh.Alive && !checksNames(h) }
		return networks.Space{
			Legacy:     slices.ContainsFunc(hosts, legacy),
			Arbitrated: !slices.ContainsFunc(hosts, choosesAlone),
			Range:      w.space.Range(),
			Default:    w.space.DefaultSubnet(),
			Occupied:   w.containers.Occupied,
		}
	}
	return networks.NewTracker(&w.entries, networks.Options{
		Self:         w.id.ID(),
		File:         w.db,
		Log:          w.log,
		State:        w.meshState,
		Members:      members,
		InUse:        func() []netip.Prefix { return w.names.InUse() },
		InUseOn:      func(id peer.ID) []netip.Prefix { return w.names.InUseOn(id) },
		Local:        local,
		LocalSubnets: func() ([]netip.Prefix, []string) { return w.containers.Networks().Subnets() },
		LocalPools:   func() []payload.Pool { return w.containers.Networks().Pools() },
		Addresses:    func() []networks.Address { return w.containers.Addresses() },
		Checks:       checksNames,
		Stale:        w.mayBeRestored,
		Retained:     func() map[peer.ID][]netip.Prefix { return w.names.Retained() },
		Space:        addresses,
		Owned:        func(id peer.ID) []netip.Prefix { return w.view.Load().Ring.Owned(ipam.Owner(id)) },
		Responds:     func(id peer.ID) bool { return w.space.Responds(id) },
		Call:         w.callWithin,
	})
}

// callWithin implements networks.Options.Call.
func (w *wiring) callWithin(timeout time.Duration, to peer.ID, method string, body []byte) ([]byte, error) {
	ctx, cancel := w.mesh.WithTimeout(context.Background(), timeout, to)
	defer cancel()
	return w.mesh.Call(ctx, to, method, body)
}

func checksNames(h mesh.Host) bool { return h.Record.Has(mesh.FeatureNameCheck) }

// mayBeRestored implements networks.Options.Stale. It excludes a router that has merely been away, because its
// containers' traffic has kept flowing.
func (w *wiring) mayBeRestored() bool {
	switch doubt, _ := w.db.Doubt(); doubt {
	case "", statefile.Away, statefile.Asleep:
		return false
	case statefile.Rebooted: // or only the run directory is new
		return w.launch.madeDevice
	}
	return true
}

// yieldSubnets takes contested subnets from this host's idle Docker networks.
func (r *reconciler) yieldSubnets() error {
	return r.containers.Networks().Yield(r.networks.Yielding(func() []ipam.Allocation {
		_, lost, _ := r.space.Refresh()
		return lost
	}))
}

// withMisplaced adds the addresses that would reach another network to those that other hosts have taken over. Both
// kinds stay disconnected and unnamed until they are replaced.
func (r *reconciler) withMisplaced(stray []ipam.Allocation) []ipam.Allocation {
	for _, m := range r.networks.Misplaced() {
		if !slices.Contains(stray, m.Allocation) {
			stray = append(stray, m.Allocation)
		}
	}
	return stray
}

// misplacedAddrs returns report.Report.Misplaced.
func (r *reporter) misplacedAddrs() (addrs []netip.Prefix) {
	for _, m := range r.networks.Misplaced() {
		addrs = append(addrs, m.Addr)
	}
	return addrs
}

// foreign returns the addresses that this host must not announce now.
func (r *reconciler) foreign() attach.Foreign {
	f := attach.Foreign(r.space.Foreign())
	f.Stray = r.withMisplaced(f.Stray)
	return f
}

// recoveryHint implements space.Options.Recovery. A misplaced address has its own notice.
func (w *wiring) recoveryHint(lost ipam.Allocation) string {
	if slices.Contains(w.reconciler.withMisplaced(nil), lost) {
		return ""
	}
	return w.containers.Recovery(lost)
}

// retainedNetworks lists the subnets that only removed hosts keep in use.
func (r *reporter) retainedNetworks() (out []report.RetainedNetwork) {
	for _, n := range r.networks.Retained() {
		out = append(out, report.RetainedNetwork{Name: n.Name, Subnet: n.Subnet, Host: n.Host})
	}
	return out
}

// networkNotices describes failed joins, misplaced addresses and unintended conflicts between networks.
func (r *reporter) networkNotices() []report.Notice {
	out := r.containers.Networks().Problems()
	out = append(out, r.containers.MisplacedNotices(r.networks.Misplaced())...)
	for _, c := range r.networks.Conflicts() {
		if c.Hint != "" {
			out = append(out, report.Notice{Code: report.NoticeNetworkConflict, Message: c.Text, Hint: c.Hint})
		}
	}
	return out
}
