package addrspace

import (
	"time"

	"weft/ipam"
	"weft/mesh"
)

// meshTimeout returns the timeout of a wait that may depend on any host. least is the timeout on a LAN.
func meshTimeout(m *mesh.Mesh, least time.Duration) time.Duration {
	return m.Timeout(least, m.State().Peers()...)
}

// votersRTT returns the RTT to the slowest voter.
func (sp *Manager) votersRTT(l *ipam.Ledger) time.Duration {
	return sp.mesh.RTT(peerIDs(l.Voters())...)
}
