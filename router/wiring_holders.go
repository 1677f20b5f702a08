package router

import (
	"weft/internal/dualstack"
	"weft/router/addrspace/addrreuse"
)

func (w *wiring) newHolders() *addrreuse.Registry {
	return addrreuse.New(&w.entryKinds, addrreuse.Options{
		Self:   w.identity.ID(),
		IPv6:   dualstack.ForMesh(w.member.Secret.MeshID().Control()),
		Kernel: w.host,
		Log:    w.log,
		Local:  w.containers.AddrHolders,
	})
}
