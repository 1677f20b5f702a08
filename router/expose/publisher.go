package expose

import "net/netip"

// Publisher returns the mesh addresses from which this host's published ports connect to containers.
func (e *Exposer) Publisher() []netip.Prefix { return e.opts.Containers.Addrs(keyPublish) }
