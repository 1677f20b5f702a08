package expose

import (
	"context"

	"weft/api"
	"weft/api/routerclient"
)

// HostDNS reports whether the host's resolver should send mesh names to weft (wanted), and whether this router has
// configured that resolver or has used up its quick attempts (settled).
func (e *Exposer) HostDNS() (wanted, settled bool) {
	want := e.currentSettings().Host
	wanted = want != nil && e.exposureFor(*want).DNS
	settled, _ = e.resolver.lastResult()
	return wanted, settled
}

// restoreDNS maintains the resolver's settings once the host is linked. It returns false to be called again soon.
func (e *Exposer) restoreDNS(ctx context.Context, want settings) bool {
	// If the setting cannot work, the resolver is still maintained, so that its error becomes a notice.
	impossible := want.wantsHostDNS() && e.opts.NoHostDNS
	if !impossible && !e.Exposure().DNS {
		return true
	}
	return e.resolver.applyIfDue(ctx)
}

// addDNS applies the settings of an exposed host, and makes its resolver send mesh names to weft. It stores nothing.
func (e *Exposer) addDNS(ctx context.Context, s settings) error {
	s.Host = new(*s.Host)
	s.Host.DNS = true
	if err := e.applyForHost(ctx, s); err != nil {
		return err
	}
	return e.resolver.applySettings(ctx)
}

// hideDNS handles `weft hide --dns`: the host stays exposed, but no longer resolves mesh names.
func (e *Exposer) hideDNS(ctx context.Context, s settings, req routerclient.ExposeRequest) error {
	if !req.IsAboutHost() || len(req.Addrs) > 0 {
		return api.BadRequest("run two commands", "--dns cannot be combined with addresses or ports")
	}
	if !s.wantsHostDNS() {
		return nil
	}

	s.Host = new(*s.Host)
	s.Host.DNS = false
	if err := e.storeSettings(s); err != nil {
		return err
	}
	return e.applyForHost(ctx, s)
}
