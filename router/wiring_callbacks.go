package router

import (
	"context"
	"net/netip"
	"time"

	"weft/dns"
	"weft/mesh"
	"weft/peer"
	"weft/router/relay"
)

// These callbacks let a component use one that makeParts creates after it. A method value such as r.tunnels.Silent
// would capture the nil pointer; these read the field when they are called.

func (r *Router) wakeNames() { r.names.Wake() }

func (r *Router) dockerBridge() netip.Addr           { return r.containers.Bridge() }
func (r *Router) dnsClients() map[string]*dns.Client { return r.containers.Clients() }
func (r *Router) dockerChanged()                     { r.network.DockerChanged() }

func (r *Router) tunnelSilent(id peer.ID) bool  { return r.tunnels.Silent(id) }
func (r *Router) tunnelPlanned(id peer.ID) bool { return r.tunnels.Planned(id) }
func (r *Router) relayFound()                   { r.tunnels.Found() }
func (r *Router) directHosts() []relay.Host     { return r.tunnels.Direct() }
func (r *Router) plannedMTU() int               { return r.view.Load().MTU }

func (r *Router) meshState() *mesh.State          { return r.mesh.State() }
func (r *Router) refreshRecord()                  { r.mesh.Refresh() }
func (r *Router) rejectKey(id peer.ID, why error) { r.mesh.RejectKey(id, why) }

func (r *Router) meshRTT(id peer.ID) time.Duration { return r.mesh.RTT(id) }

func (r *Router) openRelayStream(ctx context.Context, id peer.ID) (relay.Stream, error) {
	return r.mesh.OpenDatagrams(ctx, id, r.tunnels.Endpoints(id)...)
}

func (r *Router) serveRelayStream(id peer.ID, d *mesh.Datagrams) { r.tunnels.Relays().Serve(id, d) }
