package expose

import "net/netip"

// Port is a port that this host publishes.
type Port struct {
	At       string // [ADDRESS:]PORT[/udp]
	UDP      bool
	Backends []netip.AddrPort // where a connection may go now, in no particular order
}

// Published returns the published ports.
func (e *Exposer) Published() (ports []Port) {
	f := e.newFinder()
	joined := e.joinedSubnets(keyPublish)
	for _, p := range e.currentSettings().Published {
		backends, _ := f.backendsOf(p, joined) // the error explains why there are none
		ports = append(ports, Port{p.hostPort(), p.UDP, backends})
	}
	return ports
}

// Publisher returns the mesh addresses from which this host's published ports connect to containers.
func (e *Exposer) Publisher() []netip.Prefix { return e.opts.Containers.Addrs(keyPublish) }
