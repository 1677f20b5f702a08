package router

import (
	"context"
	"net/netip"

	"weft/peer"
	"weft/router/attach"
	"weft/router/internal/wgclients"
	"weft/router/report"
)

func (r *Router) newClients() (*wgclients.Registry, error) {
	remote := attach.Remote{Containers: r.containers}
	reserved := func() map[string][]netip.Prefix {
		return remote.Reserved(attach.Foreign{Stray: r.foreign().Stray})
	}
	pass := func(ctx context.Context) []string {
		defer r.names.Announce() // the names of the new plan; the names loop reports errors and retries
		return r.passWarnings(ctx)
	}
	status := func(k peer.Key) peer.Status { return r.tunnels.PeerStatus(k) } // the tunnels are created later

	// r.endpoints has only those that are advertised.
	endpoints := func() []netip.AddrPort {
		all := r.endpoints()
		addrs, _ := r.host.Endpoints() // r.endpoints logs the error if it matters
		for _, a := range addrs {
			all = append(all, netip.AddrPortFrom(a, uint16(r.o.Port)))
		}
		return all
	}
	return wgclients.New(wgclients.Options{
		File:       r.db,
		Addresses:  remote,
		Reserved:   reserved,
		Log:        r.log,
		Gateway:    r.clientGateway,
		Pass:       pass,
		Refusal:    r.host.Refusal,
		PeerStatus: status,
		Endpoints:  endpoints,
		Subnets:    r.networks.Snapshot,
	})
}

// clientGateway describes this host for a new client.
func (r *Router) clientGateway() wgclients.Gateway {
	g := wgclients.Gateway{
		Key:           r.id.WireGuardPublic(),
		Port:          r.o.Port,
		Endpoints:     r.endpoints(),
		HostKeys:      map[peer.Key]string{r.id.WireGuardPublic(): r.o.Nickname},
		Range:         r.space.Range(),
		DefaultSubnet: r.space.DefaultSubnet(),
		Networks:      r.networks.Snapshot().ByName,
		Routes:        r.routes.Plan().ClientPrefixes,
		Domain:        r.o.Domain,
		ServesDNS:     wgclients.ServesDNS(r.names.Listening()) && !r.o.noRewrites,
		Names:         map[string]bool{},
	}
	for _, h := range r.tunnels.WithIntroduced(r.mesh.State().Hosts) {
		g.HostKeys[h.Record.WireGuard] = report.Label(h.ID.String(), h.Record.Nickname)
	}
	if d := r.names.Report(); d != nil {
		g.Forwards = len(d.Upstream) > 0
		for _, e := range d.Entries {
			g.Names[e.Name] = g.Names[e.Name] || !e.OfClient()
		}
	}
	return g
}
