package router

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"weft/api"
	"weft/host"
	"weft/mesh"
	"weft/peer"
	"weft/router/attach"
	"weft/router/payload"
)

// reconciler computes the desired state of the host and applies it.
type reconciler struct {
	*shared
	underlay *underlay

	poke chan struct{} // requests a reconciliation

	applyMu sync.Mutex // one pass at a time; guards the fields below
	stopped bool       // the tunnels were taken down, so nothing is applied any more
	passErr error      // of the last pass; each is logged once
	// observed is the last result of observe. It is newer than view after a host has joined.
	observed   *view
	clientGate clientGate
	preshared  map[peer.Key]peer.Key // see presharedKey
}

// loop reconciles after each Poke, and every 30 s. Operations that must wait for their change to be applied call
// pass themselves.
func (r *reconciler) loop(ctx context.Context) error {
	tick := time.NewTicker(resyncEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
			r.host.Recheck()
			r.mesh.Refresh() // link state changes cause no address event
		case <-r.poke:
		}
		began := time.Now()
		_ = r.pass(ctx) // pass logs the error, and status shows it
		r.pause(ctx, time.Since(began))
	}
}

// pass reconciles once: it announces local changes, computes the plan and applies it. It continues after errors,
// logs each once, and leaves the retry to the next pass. The returned error is for callers that wait for their
// change.
func (r *reconciler) pass(ctx context.Context) error {
	r.applyMu.Lock()
	if r.stopped {
		r.applyMu.Unlock()
		return nil
	}
	errs := append(r.space.Propose(), r.names.Announce()...)
	errs = append(errs, r.yieldSubnets(), r.containers.Networks().Trim(), r.entries.Publish(r.mesh))
	v := r.observe()
	r.publishView(v)
	errs = append(errs, r.apply(v)...)
	err := errors.Join(errs...)
	// If ctx is canceled, that may be the cause of the errors.
	if problem := api.Describe(err); problem != api.Describe(r.passErr) && ctx.Err() == nil {
		if problem != "" {
			r.log.Warn("cannot apply the desired state; retrying", "err", problem)
		} else {
			r.log.Info("the desired state is applied again")
		}
		r.passErr = err
	}
	r.applyMu.Unlock()
	r.passes.Wake()
	return err
}

// passWarnings reconciles and returns any error as a warning: the caller's change is stored, but not yet fully
// applied.
func (r *reconciler) passWarnings(ctx context.Context) []string {
	return mismatchWarnings(errors.Join(r.pass(ctx), r.host.Tracer().Blocked()))
}

// passLocal is passWarnings for a new container whose runtime is waiting. It applies the container's routes,
// firewall entries and local DNS records, and leaves the oplog write, the WireGuard device and all news from other
// hosts to the loop: the attachment is on disk, and other hosts learn of it asynchronously anyway. So it takes hardly
// longer in a large mesh.
func (r *reconciler) passLocal(ctx context.Context) []string {
	r.applyMu.Lock()
	done := !r.stopped && r.passErr == nil && r.names.Stage()
	if done {
		was, v := r.plannedHost().IPv6, r.observeLocal()
		r.publishView(v)
		r.names.Republish()
		// The first dual-stack container also changes the allowed IPs of the peers.
		done = was == v.Plan.Host.IPv6 && errors.Join(r.applyLocal(v)...) == nil
	}
	r.applyMu.Unlock()
	if !done {
		return r.passWarnings(ctx)
	}
	r.pokeBoth()
	return mismatchWarnings(r.host.Tracer().Blocked())
}

const mismatch = "cannot apply the desired state: "

func mismatchWarnings(err error) []string {
	if err == nil {
		return nil
	}
	return []string{mismatch + api.Describe(err)}
}

// observe reads the state, computes the plan, and tells the tunnels which host owns each key. applyMu must be held.
func (r *reconciler) observe() *view {
	v := new(view)
	largest, err := r.underlay.mtus()
	if err != nil {
		r.log.Debug("find the underlay's MTU", "err", err)
		largest.device = 1420
	}
	v.MTU = largest.device
	ring, stray, released := r.space.Refresh()
	stray = r.withMisplaced(stray)
	if ring != nil {
		v.State, v.Folded, v.Ledger, v.Ring = ring.State, ring.Folded, ring.Ledger, ring.Ledger.Ring()
	} else { // the range is not known yet
		v.State = r.mesh.State()
		v.Folded = payload.Fold(v.State, r.member.Secret.MeshID(), new(payload.Cache))
	}
	v.Stray = stray
	if old := r.view.Load(); old == nil || !slices.Equal(old.Stray, stray) {
		r.names.Wake() // stop answering with those addresses
		for _, s := range stray {
			switch {
			case old != nil && slices.Contains(old.Stray, s):
			case slices.Contains(r.withMisplaced(nil), s):
				r.log.Warn("disconnecting an address that is outside its network",
					"container", s.Container, "address", s.Addr)
			default:
				r.log.Warn("removing a container's address, which this host no longer owns",
					"container", s.Container, "address", s.Addr)
			}
		}
	}
	v.members = v.membersOf(v.State)
	v.Directory = r.observeDirectory(v)
	v.inputs = r.meshInputs(v, largest)
	v.meshPlan = planMesh(v.inputs)
	r.completeView(v, released)
	v.allowed = make(map[peer.ID][]netip.Prefix, len(v.Plan.Peers))
	for _, p := range v.Plan.Peers {
		v.allowed[p.ID] = p.Config.AllowedIPs
	}
	r.clients.Adopt(v.Plan.Clients)
	r.tunnels.Plan(v.Plan.Peers, v.Plan.KeyDisputes)
	r.tunnels.PlanClients(r.clientGate.keep(v.Plan.Clients.Peers, r.tunnels.PeerStatus))
	return v
}

// observeLocal is observe for a change of this host's containers. It takes the mesh as it was last observed, unless
// the ownership of addresses has changed since, and leaves the tunnels' plan as it is. applyMu must be held.
func (r *reconciler) observeLocal() *view {
	last := r.observed
	ring, stray, released := r.space.Refresh()
	stray = r.withMisplaced(stray)
	if last == nil || ring == nil || ring.Ledger != last.Ledger || !slices.Equal(stray, last.Stray) {
		return r.observe()
	}
	v := *last
	v.Directory.Networks = r.networks.Snapshot().ByName
	r.completeView(&v, released)
	return &v
}

// completeView adds this host's containers to a view of the mesh, and computes its plan. applyMu must be held.
func (r *reconciler) completeView(v *view, released []netip.Addr) {
	st, in := v.State, &v.inputs
	in.Local, in.Held, in.Exposed = r.containers.Local(v.Stray), released, r.exposer.Exposure()
	in.Policy = r.observeHolders(v)
	in.IPv6 = r.ipv6.Observe(st, in.Local, v.MTU)
	alone := !st.Founding.IsZero() && len(v.members) == 0
	synced := st.OwnLogConfirmed || alone
	in.Access = r.guard.Observe(st, in.Local, v.Directory.Networks, synced)
	in.Routes = r.routes.Observe(st, v.members)
	v.Plan, v.Servers = makePlan(v.inputs, v.meshPlan), nil
	for _, s := range v.Plan.Host.DNS {
		v.Servers = append(v.Servers, s.Addr())
	}
	r.guard.Adopt(v.Plan.Access)
	r.routes.Adopt(v.Plan.Routes)
	r.observed = v
}

// publishView makes operations use a new view.
func (r *reconciler) publishView(v *view) {
	r.view.Store(v)
	if r.ipv6.Adopt(v.Plan.IPv6Hosts) {
		r.names.Wake()
	}
}

// plannedHost returns the host's configuration as of the last pass.
func (r *reconciler) plannedHost() (c host.Config) {
	if v := r.view.Load(); v != nil {
		c = v.Plan.Host
	}
	return c
}

// meshInputs collects what the plan depends on, except for what completeView adds. applyMu must be held.
func (r *reconciler) meshInputs(v *view, largest mtus) inputs {
	st, whole := v.State, v.State.Founding.Range
	known := st.Hosts
	if !r.tunnels.Admitted() {
		known = nil
	}
	var own []netip.AddrPort
	if h, ok := st.Host(r.id.ID()); ok && len(r.o.Advertise) == 0 { // advertised addresses may be a NAT gateway's
		own = h.Record.Endpoints
	}
	if r.preshared == nil || len(r.preshared) > 2*len(st.Hosts) { // forget former peers
		r.preshared = map[peer.Key]peer.Key{}
	}
	clients, reserved := r.clients.Active(time.Now()), map[string][]netip.Prefix(nil)
	if len(clients) > 0 {
		reserved = attach.Remote{Containers: r.containers}.Reserved(attach.Foreign{Stray: v.Stray})
	}
	return inputs{
		Self:       r.id.ID(),
		Key:        r.id.WireGuardPublic(),
		MeshID:     r.member.Secret.MeshID(),
		Hosts:      r.tunnels.WithIntroduced(known),
		Gone:       v.Folded.Gone,
		Ring:       v.Ring,
		Range:      whole,
		Port:       r.o.Port,
		Gossip:     r.o.gossipPort(),
		NoRewrites: r.o.noRewrites,
		MTUs:       largest,
		Removed:    r.space.Removed(known),
		Refused:    r.networks.Refused,
		PathMTU:    r.tunnels.MTU,
		PSK:        r.presharedKey,
		Claims:     v.Folded.Claims,
		DNS:        r.names.Listening(),
		Own:        own,
		Observe:    r.tunnels.SeenAt,
		Reaches:    r.host.Reaches,
		Holds:      r.tunnels.HasKey,
		Catalog:    r.catalog.Port(),
		Node:       r.o.Node,

		Clients:  clients,
		Reserved: reserved,
	}
}

// presharedKey returns the preshared key of the tunnel to a peer, and derives it only once. applyMu must be held.
func (r *reconciler) presharedKey(k peer.Key) peer.Key {
	if _, known := r.preshared[k]; !known {
		r.preshared[k] = r.member.Secret.WireGuardPSK(r.id.WireGuardPublic(), k)
	}
	return r.preshared[k]
}

// hidden reports whether a host's names are left out of DNS answers. After a restart, a host that gossip has not
// seen yet counts as alive while its tunnel carries traffic.
func (w *wiring) hidden(h mesh.Host) bool {
	if h.Self || h.Liveness == mesh.Alive {
		return false
	}
	if h.Liveness != mesh.Unseen {
		return true
	}
	if time.Since(w.launch.began) < sessionGrace {
		if w.tunnels.HasSession(h.ID) {
			return false
		}
	}
	age, ok := w.tunnels.LastReceive(h.ID)
	return !ok || age > 5*time.Second
}

// sessionGrace is how long after startup an existing WireGuard session counts as evidence that its peer is alive.
const sessionGrace = 10 * time.Second

// apply applies the plan to the host. applyMu must be held.
func (r *reconciler) apply(v *view) []error {
	err := r.tunnels.Apply()
	// After a restart, all other hosts count as hidden until the tunnels are planned. Their backends must stay.
	r.names.Refresh()
	return append([]error{err}, r.applyLocal(v)...)
}

// applyLocal applies all of the plan but the tunnels to other hosts. applyMu must be held.
func (r *reconciler) applyLocal(v *view) []error {
	var errs []error
	r.holders.BeforeFirewall()
	errs = append(errs, r.host.Set(v.Plan.Host))
	r.holders.AfterFirewall()
	r.policy.Applied()
	refusal, admitted := r.host.Refusal(), v.Plan.Host.Local
	if refusal.Cause != nil {
		admitted = refusal.Admitted
	}
	if !refusal.Stale && r.clientGate.admit(v.Plan.Clients.Peers) {
		r.tunnels.PlanClients(v.Plan.Clients.Peers)
		errs = append(errs, r.tunnels.Apply())
	}
	if err := r.host.HoldDNS(v.Plan.Host.DNS); err != nil {
		errs = append(errs, err)
	}
	errs = append(errs, r.host.HoldPorts(r.exposer.Ports()))
	errs = append(errs, r.containers.Wire(attach.Links{
		MTU:          v.MTU,
		Servers:      v.Servers,
		Multicast:    !r.o.NoMulticastRoute,
		DefaultRoute: r.o.Node,
		Routes:       v.Plan.Routes.PortRoutes,
	})...)
	r.multicast.Set(admitted, v.allowed) // it writes to their interfaces directly
	if len(v.Plan.Clients.Peers)+len(v.Plan.Clients.Notices) > 0 {
		r.names.Wake() // a client may have been suspended or resumed
	}
	containers := v.Plan.Clients.Addrs() // they too prefer answers in their own subnets
	for _, l := range v.Plan.Host.Local {
		containers = append(containers, l.Addrs)
	}
	reverse := r.ipv6.WithReverseZone(v.Plan.Reverse)
	ranges, err := r.names.Apply(v.Plan.Host.Covered, reverse, containers, v.Plan.Host.DNS)
	if err != nil {
		errs = append(errs, err)
	}
	if ranges {
		for _, p := range v.Plan.Reverse {
			if err := checkForwards(r.o, p); err != nil { // known only now
				r.log.Warn("ignoring --dns-forward rule that overlaps a mesh DNS zone", "err", err)
			}
		}
	}
	return errs
}

// connect creates a tunnel to a newly contacted host, without waiting for the next pass.
func (r *reconciler) connect(rec mesh.Record, begin bool) error {
	r.applyMu.Lock()
	defer r.applyMu.Unlock()
	if r.stopped {
		return nil
	}
	r.space.NoteContact(rec.ID())
	r.observe()
	return r.tunnels.Meet(rec, begin)
}
