package router

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"weft/api"
	"weft/host"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
	"weft/router/attach"
	"weft/router/internal/wgclients"
	"weft/router/payload"
	"weft/router/report"
)

func (r *Router) newClients() (*wgclients.Registry, error) {
	reserved := func() map[string][]netip.Prefix { return r.clientAddresses(r.space.Foreign().Stray) }
	return wgclients.New(wgclients.Options{
		File:      r.db,
		Addresses: attach.Remote{Containers: r.containers},
		Reserved:  reserved,
		Log:       r.log,
		Gateway:   r.clientGateway,
		Pass:      r.passForClients,
	})
}

// clientAddresses returns the reservations of clients by name, without the addresses that other hosts now own.
func (r *Router) clientAddresses(stray []ipam.Allocation) map[string][]netip.Prefix {
	return attach.Remote{Containers: r.containers}.Reserved(attach.Foreign{Stray: stray})
}

// passForClients reconciles, and then announces the names of the clients in the new plan.
func (r *Router) passForClients(ctx context.Context) []string {
	defer r.names.Announce() // the loop of package names reports errors and retries
	return r.passWarnings(ctx)
}

// servesClientDNS reports whether the DNS server listens where the firewall delivers the queries of clients.
func (r *Router) servesClientDNS() bool {
	return slices.Contains(r.names.Listening(), netip.AddrPortFrom(host.Gateway, 53))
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
		Networks:      map[string][]netip.Prefix{},
		Domain:        r.o.Domain,
		ServesDNS:     r.servesClientDNS(),
		Names:         map[string]bool{},
	}
	for _, h := range r.tunnels.WithIntroduced(r.mesh.State().Hosts) {
		g.HostKeys[h.Record.WireGuard] = report.Label(h.ID.String(), h.Record.Nickname)
	}
	for _, networks := range r.networkRegistry(r.view.Load()) {
		for _, n := range networks {
			if !slices.Contains(g.Networks[n.Name], n.Subnet) {
				g.Networks[n.Name] = append(g.Networks[n.Name], n.Subnet)
			}
		}
	}
	if d := r.names.Report(); d != nil {
		g.Forwards = len(d.Upstream) > 0
		for _, e := range d.Entries {
			g.Names[e.Name] = g.Names[e.Name] || !e.OfClient()
		}
	}
	return g
}

// planClients returns the desired state of the clients, and which of the hosts may get a tunnel.
func (r *Router) planClients(hosts []mesh.Host, stray []ipam.Allocation) wgclients.Plan {
	in := wgclients.Inputs{Clients: r.clients.Active(time.Now()), Hosts: hosts, ServesDNS: r.servesClientDNS()}
	if len(in.Clients) > 0 {
		in.Reserved = r.clientAddresses(stray)
	}
	return wgclients.MakePlan(in)
}

// clientRecords returns the oplog entries for the clients, and whether they have changed since the last call. Calls
// are serialized by package names.
func (r *Router) clientRecords(others attach.Foreign) (records []payload.NameKey, changed bool) {
	var p wgclients.Plan
	if v := r.view.Load(); v != nil {
		p = v.Clients
	} else { // the router is starting, and must not withdraw the names
		p = r.planClients(nil, others.Stray)
	}
	records = p.Records(r.o.Domain, r.mesh.State().Founding.Subnet, others.Doubt)
	changed = !slices.Equal(records, r.announcedClients)
	r.announcedClients = records
	return records, changed
}

func (r *Router) clientReport(v *view) []report.Client {
	return v.Clients.Report(time.Now(), r.tunnels.PeerStatus)
}

func (r *Router) getClients(_ context.Context, q *api.Request) (any, error) {
	all := []report.Client{}
	if v := r.view.Load(); v != nil {
		all = append(all, r.clientReport(v)...)
	}
	if q.WantsJSON() {
		return all, nil
	}
	return report.RenderClients(all, time.Now()), nil
}

func (r *Router) postClient(ctx context.Context, q *api.Request) (any, error) {
	var req wgclients.Request
	if err := q.JSON(&req); err != nil {
		return nil, err
	}
	return answer(r.clients.Add(ctx, req))
}

func (r *Router) deleteClient(ctx context.Context, q *api.Request) (any, error) {
	warnings, err := r.clients.Remove(ctx, q.Path("name"))
	return answer(map[string][]string{"warnings": warnings}, err)
}
