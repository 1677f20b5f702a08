package router

import (
	"context"
	"net/netip"

	"weft/host"
	"weft/peer"
)

// routeMTU returns the tunnel MTU that the local route to an address allows, or 0 if no route leaves the mesh.
func routeMTU(a netip.Addr) int {
	_, mtu := host.RouteTo(a)
	return mtu
}

// verifyEndpoint is a callback like those in wiring_callbacks.go.
func (w *wiring) verifyEndpoint(ctx context.Context, id peer.ID, at netip.AddrPort) error {
	return w.mesh.VerifyEndpoint(ctx, id, at)
}
