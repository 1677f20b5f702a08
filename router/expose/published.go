package expose

import (
	"net/netip"

	"weft/api/report"
	"weft/router/expose/forwarder"
)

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

// Forwards describes the published and imported ports for `weft ports`, without their host.
func (e *Exposer) Forwards() (ports []report.ForwardedPort) {
	want := e.currentSettings()
	exposed := e.describe(want)
	if exposed == nil {
		return nil
	}

	add := func(kind string, forward report.Forward, spec forwarder.Spec) {
		state := report.PortOpen
		if !e.forwarder.IsOpen(spec) {
			state = report.PortFailed
		} else if forward.NoBackend != "" {
			state = report.PortNoBackend
		}
		ports = append(ports, report.ForwardedPort{Kind: kind, State: state, Forward: forward})
	}
	for i, p := range want.Published {
		add(report.PortPublished, exposed.Published[i], p.forwardSpec())
	}
	for i, p := range want.Imported {
		add(report.PortImported, exposed.Imported[i], p.forwardSpec())
	}
	return ports
}
