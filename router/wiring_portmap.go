package router

import (
	"path/filepath"

	"weft/host"
	"weft/internal/portmap"
)

// portMappingFile is the file in the run directory that records the NAT gateway's port mapping.
const portMappingFile = "portmap.json"

func (w *wiring) newPorts() *portmap.Mapper { return newMapper(w.o, w.host, w.refreshRecord) }

// newMapper returns a port mapper. It requests nothing if the operator has configured this host's address.
func newMapper(o Options, h *host.Host, changed func()) *portmap.Mapper {
	gateway := func() (at portmap.Place) {
		at.Host, at.Gateway = h.Gateway()
		return at
	}
	return portmap.New(portmap.Options{
		Port:     o.Port,
		Log:      o.Log,
		Changed:  changed,
		Place:    gateway,
		File:     filepath.Join(o.RunDir, portMappingFile),
		Disabled: o.NoPortMapping || len(o.Advertise) > 0 || o.Host != "",
	})
}

// releasePortMapping releases the mapping of a router that has exited.
func releasePortMapping(o Options, h *host.Host) { newMapper(o, h, func() {}).Remove() }
