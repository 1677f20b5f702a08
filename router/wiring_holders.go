package router

import (
	"weft/router/addrspace/addrreuse"
)

func (w *wiring) newHolders() *addrreuse.Registry {
	return addrreuse.New(&w.entryKinds, addrreuse.Options{
		Self:   w.identity.ID(),
		IPv6:   w.ipv6Range(),
		Kernel: w.host,
		Log:    w.log,
		Local:  w.containers.AddrHolders,
	})
}
