package expose

import (
	"context"

	"weft/api"
)

// HostDNS reports whether the host's resolver is to send mesh names to weft, and whether this router has configured
// that resolver or has stopped retrying quickly.
func (e *Exposer) HostDNS() (wanted, settled bool) {
	want := e.settings().Host
	wanted = want != nil && e.exposureFor(*want).DNS
	settled, _ = e.resolver.state()
	return wanted, settled
}

// restoreDNS maintains the resolver's settings once the host is linked. It returns false to be called again soon.
func (e *Exposer) restoreDNS(ctx context.Context, want settings) bool {
	// If the setting cannot work, the resolver is still maintained, so that its error becomes a notice.
	impossible := want.resolves() && e.o.NoHostDNS
	if !impossible && !e.Exposure().DNS {
		return true
	}
	return e.resolver.maintain(ctx)
}

// addDNS applies the settings of an exposed host with mesh names. It stores nothing.
func (e *Exposer) addDNS(ctx context.Context, s settings) error {
	s.Host = new(*s.Host)
	s.Host.DNS = true
	if err := e.apply(ctx, s).of(settings{Host: s.Host}); err != nil {
		return err
	}
	return e.resolver.set(ctx)
}

// hideDNS stores and applies s without mesh names on the host.
func (e *Exposer) hideDNS(ctx context.Context, s settings, req Request) error {
	if !req.aboutHost() || len(req.Addrs) > 0 {
		return api.BadRequest("run two commands", "--dns cannot be combined with addresses or ports")
	}
	if !s.resolves() {
		return nil
	}

	s.Host = new(*s.Host)
	s.Host.DNS = false
	if err := e.store(s); err != nil {
		return err
	}
	return e.apply(ctx, s).of(settings{Host: s.Host})
}
