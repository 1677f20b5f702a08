package router

import (
	"weft/internal/dualstack"
	"weft/router/internal/holders"
)

func (w *wiring) newHolders() *holders.Registry {
	return holders.New(&w.entryKinds, holders.Options{
		Self:   w.identity.ID(),
		IPv6:   dualstack.ForMesh(w.member.Secret.MeshID().Control()),
		Kernel: w.host,
		Log:    w.log,
		Local:  w.containers.AddrHolders,
	})
}
