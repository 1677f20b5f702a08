package router

import (
	"context"
	"errors"
	"slices"

	"weft/api"
	"weft/mesh"
	"weft/router/membership"
)

// ErrRestart is returned by Run when the host has given up the mesh that it had created, to join another
// with the same secret. The caller should run a new router with Options.Resume set.
var ErrRestart = errors.New("the router restarts to join another mesh")

var errSwitching = api.Unavailable("try again in a moment", "this host is switching to another mesh")

// maySwitch reports whether a target is in another mesh with the same secret, and this host loses nothing by joining
// that: it knows no other host, and uses no address of either range. That happens when hosts are each launched alone
// with one password, and connected later. If this host would refuse that mesh, vetMesh records why.
func (r *Router) maySwitch() bool {
	st := r.mesh.State()
	other := st.OtherMesh
	// A retry clears the target's error, which must not undo a switch that has begun.
	targetInOtherMesh := r.exit.switchingMesh.Load() ||
		slices.ContainsFunc(r.mesh.Targets(), func(t mesh.Target) bool { return t.Reason == mesh.OtherMesh })
	if other.IsZero() || !targetInOtherMesh {
		return false
	}

	// A mesh that has had another member, or whose secret was replaced, is in use.
	if len(st.Hosts) > 1 || len(st.Logs) > 1 || r.mesh.Keyring().Number > 0 {
		return false
	}

	// The other mesh may have allocated the same addresses, and would not route those of this mesh's range.
	for _, container := range r.containers.Workloads(nil) {
		for _, p := range container.Addrs {
			if st.Genesis.Range.Contains(p.Addr()) || other.Range.Contains(p.Addr()) {
				return false
			}
		}
	}

	return r.joiner.vetMesh(other) == nil
}

// awaitSwitch returns ErrRestart as soon as this host may switch to another mesh. It returns nil if the router exits or
// is stopped first.
func (r *Router) awaitSwitch(ctx context.Context) error {
	if r.reconciled.Until(ctx, r.maySwitch) != nil {
		return nil
	}

	r.exit.switchingMesh.Store(true)
	// The lock lets `weft connect` get its answer first, and a stop or reset complete.
	r.exit.restartMu.Lock()
	defer r.exit.restartMu.Unlock()
	if r.exit.stopBegun.Load() {
		return nil
	}

	// No address may be allocated from the range that is about to be given up.
	r.space.Block(errSwitching)
	if st := r.mesh.State(); r.maySwitch() && st.OtherMesh.Subnet != st.Genesis.Subnet {
		// The next router creates the Docker network with the new subnet.
		r.dockerNetwork.Remove(ctx)
	}
	return ErrRestart
}

// holdRestart keeps the router from restarting until release is called, so that no successor outlives a stop or
// reset. If the restart has begun, the caller must ask the successor instead.
func (r *Router) holdRestart() (release func(), err error) {
	r.exit.restartMu.RLock()
	if r.exit.switchingMesh.Load() {
		r.exit.restartMu.RUnlock()
		return nil, &api.Error{
			Err:        ErrRestart,
			HintText:   errSwitching.HintText,
			HTTPStatus: errSwitching.HTTPStatus,
			Code:       api.CodeRestarting,
		}
	}
	return r.exit.restartMu.RUnlock, nil
}

// abandonMesh discards this host's own mesh from the state, so that the next router waits to join its targets. All
// components have stopped. If an address was allocated or a host has joined at the last moment, the router merely
// restarts.
func (r *Router) abandonMesh() error {
	if !r.maySwitch() {
		return nil
	}
	r.log.Info("giving up this host's empty mesh to join another", "instance", r.mesh.State().OtherMesh)
	if err := mesh.ClearSoloMesh(r.db); err != nil {
		return err
	}
	// Lone hosts that connect to each other all give up, and then create one mesh as hosts that list the others.
	return membership.Abandon(r.db, r.joiner.givenTargets())
}
