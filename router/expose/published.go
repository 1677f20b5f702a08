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
	f := e.finder()
	joined := e.subnets(keyPublish)
	for _, p := range e.settings().Published {
		backends, _ := f.backends(p, joined) // the error explains why there are none
		ports = append(ports, Port{p.hostPort(), p.UDP, backends})
	}
	return ports
}
