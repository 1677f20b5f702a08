package router

import (
	"context"
	"fmt"
	"net/netip"
	"strings"

	"weft/api"
	"weft/dns"
	"weft/docker"
	"weft/docker/proxy"
	"weft/host"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
	"weft/router/attach"
	"weft/router/internal/diagnostics"
	"weft/router/internal/dockersetup"
	"weft/router/internal/guard"
	"weft/router/internal/networks"
	"weft/router/internal/targets"
	"weft/router/multicast"
	"weft/router/names"
	"weft/router/payload"
	"weft/router/relay"
	"weft/router/space"
	"weft/router/tunnel"
)

// makeParts creates the router's components and injects their dependencies, so that they need not import each
// other. A component that depends on a later one gets a callback from wiring_callbacks.go.
func (r *Router) makeParts(init space.Init) (err error) {
	r.docker, err = docker.New(docker.Options{
		Host:    r.o.engineHost(),
		Log:     r.log,
		Rewired: true,
		Signals: true,
	})
	if err != nil {
		return err
	}
	if r.networks, err = r.newNetworks(); err != nil {
		return err
	}
	r.space = r.newSpace(init)
	r.multicast = r.newMulticast()
	r.ipv6 = r.newIPv6()
	if r.balancer, err = r.newBalancer(); err != nil {
		return err
	}
	if r.names, err = names.New(r.namesOptions()); err != nil {
		return err
	}
	if r.containers, err = r.newContainers(); err != nil {
		return err
	}
	if r.exposer, err = r.newExposer(); err != nil {
		return err
	}
	if r.clients, err = r.newClients(); err != nil {
		return err
	}
	r.guard, r.policy = r.newGuard(), r.newPolicy()
	r.network = r.newNetwork()
	r.catalog = r.newCatalog()
	r.tunnels = r.newTunnels(r.openDevice)
	if r.routes, err = r.newRoutes(); err != nil {
		return err
	}
	r.routeDialer = r.newRouteDialer()
	r.ports, r.holders = r.newPorts(), r.newHolders()
	if r.mesh, err = r.newMesh(); err != nil {
		return err
	}
	if r.targets, err = targets.New(r.mesh, r.db, r.log); err != nil {
		return err
	}
	r.diagnostics = r.newDiagnostics()
	r.space.Start(r.mesh)
	return nil
}

// handleRPC dispatches a call from another host.
func (r *Router) handleRPC(ctx context.Context, from peer.ID, method string, body []byte) ([]byte, error) {
	// Every peer RPC is registered here, by its name or as "SERVICE.*" for all methods of a service.
	handlers := map[string]func(context.Context, peer.ID, []byte) ([]byte, error){
		diagnostics.MethodExamine: r.diagnostics.HandleExamine,
		diagnostics.MethodLinks:   r.diagnostics.HandleLinks,
		guard.MethodExplain:       r.guard.HandleExplain,
		networks.MethodChoose:     r.networks.HandleChoose,
		"space.*": func(ctx context.Context, from peer.ID, body []byte) ([]byte, error) {
			return r.space.Handle(ctx, from, method, body)
		},
	}
	service, _, _ := strings.Cut(method, ".")
	for _, name := range []string{method, service + ".*"} {
		if handle, ok := handlers[name]; ok {
			return handle(ctx, from, body)
		}
	}
	return nil, fmt.Errorf("unknown call %q", method) // other releases match this text
}

func (r *Router) newSpace(init space.Init) *space.Space {
	return space.New(space.Options{
		ID:            r.id.ID(),
		MeshID:        r.member.Secret.MeshID(),
		Log:           r.log,
		File:          r.db,
		StateDir:      r.o.StateDir,
		Init:          init,
		Off:           r.o.NoIPAM,
		DefaultSubnet: r.o.DefaultSubnet,
		Fresh:         r.launch.fresh,
		Founded:       r.member.Founded,
		Targets:       r.member.Targets,
		Ephemeral:     r.o.Ephemeral,
		LastGrant:     r.member.lastGrant(r.o.StateDir, r.id.ID(), r.log),
		Passes:        &r.passes,
		Poke:          r.pokeBoth,
		Pass:          r.pass,
		Check:         attach.CheckAddress,
		Overlaps:      r.refuseUnderlay,
		Silent:        r.tunnelSilent,
		Recovery:      r.recoveryHint,
		InUse:         func() []netip.Prefix { return r.networks.Snapshot().WithReserved() },
		Networks:      func() []netip.Prefix { return r.networks.Snapshot().Local },
		Pools:         func() []ipam.Pool { return r.networks.Snapshot().Pools },
	})
}

func (r *Router) newMulticast() *multicast.Multicast {
	return multicast.New(multicast.Options{
		Self: r.id.ID(),
		Mesh: r.member.Secret.MeshID().Control(),
		Port: multicastPort,
		Log:  r.log,
		News: r.wakeNames,
	})
}

func (r *Router) namesOptions() names.Options {
	o := r.o
	n := names.Options{
		Self:       r.id.ID(),
		Log:        r.log,
		File:       r.db,
		Domain:     o.Domain,
		Nearest:    o.DNSOrder != OrderShuffle,
		Gateway:    host.Gateway,
		Listen:     o.DNSListen,
		Bridge:     r.dockerBridge,
		Guests:     r.host.Guests,
		Hidden:     r.hiddenUntilReachable(),
		Removed:    func(h mesh.Host) bool { return r.view.Load().isTakenOver(h) },
		Refused:    r.networks.Refused,
		Poke:       r.Poke,
		Silent:     r.tunnelSilent,
		Urgent:     r.enforcesRules,
		Members:    r.multicast.SetAnnounced,
		Clients:    r.dnsClients,
		Balance:    r.servedTable,
		NetNSID:    host.NetNSID,
		Intercept:  r.intercept,
		Containers: r.localRecords,
	}
	if !o.NoDNS {
		n.DNS = &dns.Options{
			Domain:          o.Domain,
			TTL:             o.DNSTTL,
			Upstream:        o.Upstream,
			FallbackTimeout: o.FallbackTimeout,
			Forward:         o.DNSForward,
			DialForward:     r.dialForward,
			RefusePrivate:   o.DNSRebindProtect,
			Log:             r.log,
		}
	}
	return n
}

// servedTable adds what this host derives to the mesh's DNS records: virtual IPs and IPv6 addresses.
func (r *Router) servedTable(t *dns.Table) *dns.Table { return r.ipv6.WithAAAA(r.balancer.Update(t)) }

// localRecords returns the names, multicast memberships and address claims that this host should announce, and
// whether they have changed.
func (r *Router) localRecords(must bool) (map[payload.NameKey]bool, map[netip.Prefix]bool, bool) {
	f := r.mesh.State().Founding
	members, news := r.multicast.Announced()
	others := r.foreign()
	ofClients, clientNews := r.clients.Announced(r.o.Domain, f.Subnet, others.Doubt)
	all, claims, changed := r.containers.Announced(f.Range, f.Subnet, others, must || news || clientNews)
	if changed {
		for _, k := range ofClients {
			all[k] = true
		}
		for _, m := range members {
			all[m.Name()] = true
		}
	}
	return all, claims, changed
}

func (r *Router) newContainers() (*attach.Containers, error) {
	inUse := func() []netip.Prefix { return r.networks.Snapshot().InUse }
	o := attach.Options{
		Host:      r.host,
		Docker:    r.docker,
		File:      r.db,
		Space:     r.space,
		Log:       r.log,
		Domain:    r.o.Domain,
		RunDir:    r.o.RunDir,
		Guarded:   r.guardedAddrs,
		KeepHosts: r.o.NoRewriteHosts,
		IPv6:      r.attachIPv6(),
		Subnets:   attach.Subnets{InUse: inUse, Inside: r.names.Inside},
		Passes:    &r.passes,
		Poke:      r.pokeBoth,
		Pass:      r.passWarnings,
		PassLocal: r.passLocal,

		Reconciling: &r.applyMu,
	}
	if !r.o.NoPlugin {
		o.AssignSubnet = r.networks.Assign
		o.CheckStatic = r.networks.CheckStatic
		o.CheckReturning = r.networks.CheckReturning
		o.CheckNetwork = r.networks.CheckNetwork
		o.EngineConnected = r.dockerChanged
	}
	if !r.o.NoDNS {
		o.Server = r.names.Listening
		o.Serve = r.names.Serve
	}
	o.StateLost = r.member.Lost
	return attach.New(o)
}

func (r *Router) newNetwork() *dockersetup.Network {
	return dockersetup.NewNetwork(dockersetup.NetworkOptions{
		NoPlugin:      r.o.NoPlugin,
		DockerPending: r.o.DockerPending,
		Log:           r.log,
		Docker:        r.docker,
		Driver:        gatewayDriver{attach.TrackedDriver{Networks: r.containers.Networks()}, r},
		Space:         r.space,
		Passes:        &r.passes,
	})
}

func (r *Router) newProxy() (*dockersetup.Proxy, error) {
	o := r.o
	match, err := o.hostnameMatch()
	if err != nil {
		return nil, err
	}
	rewrite := proxy.Options{
		HostnameLabel:       attach.LabelHostname,
		NoDefaultIPAlloc:    o.NoDefaultIPAlloc,
		HostnameFromLabel:   o.HostnameFromLabel,
		HostnameMatch:       match,
		HostnameReplacement: o.HostnameReplacement,
	}
	if !o.NoDNS {
		rewrite.Domain = o.Domain
	}
	if o.WithoutDNS {
		rewrite.WithoutDNSLabel = attach.LabelWithoutDNS
	}
	if o.RewriteInspect {
		rewrite.Interface, rewrite.IPv6 = r.containers.Interface, r.containers.InterfaceIPv6
	}
	return dockersetup.NewProxy(r.network, dockersetup.ProxyOptions{
		Disabled: o.NoProxy,
		Socket:   ProxySocket(o.RunDir),
		Hosts:    o.proxyHosts(),
		TLS:      o.ProxyTLS,
		Rewrite:  rewrite,

		Listeners: &r.listeners,
	}), nil
}

func (r *Router) newTunnels(open func(context.Context) (tunnel.Device, error)) *tunnel.Tunnels {
	relays := relay.New(relay.Options{
		Self:    r.id.ID(),
		Mesh:    r.member.Secret.MeshID().Control(),
		Port:    relayPort,
		Device:  r.o.Port,
		Forward: !r.o.NoRelay,
		Log:     r.log,
		Member:  r.tunnelPlanned,
		Works:   r.relayFound,
		Connect: r.openRelayStream,
		Direct:  r.directHosts,
	})
	return tunnel.New(tunnel.Options{
		Relays:  relays,
		ID:      r.id.ID(),
		Key:     r.id.WireGuardPublic(),
		MeshID:  r.member.Secret.MeshID(),
		Port:    r.o.Port,
		Log:     r.log,
		Store:   r.db,
		Open:    open,
		Connect: r.connect,
		Poke:    r.Poke,
		State:   r.meshState,
		Refresh: r.refreshRecord,
		Reject:  r.rejectKey,
		RTT:     r.meshRTT,

		RouteMTU: routeMTU,
		Verify:   r.verifyEndpoint,
	})
}

// openDevice adopts the existing WireGuard device, or creates one.
func (r *Router) openDevice(ctx context.Context) (tunnel.Device, error) {
	path, err := peer.ParseDatapath(r.o.Datapath)
	if err != nil {
		return nil, api.BadRequest("one of auto, kernel, userspace", "%v", err)
	}
	largest, err := r.mtus()
	if err != nil {
		return nil, err
	}
	return peer.Open(ctx, peer.Options{
		Interface:  wireGuardName,
		ListenPort: r.o.Port,
		PrivateKey: r.id.WireGuardPrivate(),
		MTU:        max(largest.device, minTunnelMTU),
		Datapath:   path,
		RunDir:     r.o.RunDir,
		Executable: r.o.DeviceCommand,
		Links:      r.host,
		Log:        r.log,
	})
}

func (r *Router) newMesh() (*mesh.Mesh, error) {
	o, bind := r.o, netip.IPv6Unspecified()
	if o.Host != "" {
		bind = netip.MustParseAddr(o.Host)
	}
	keyring, err := r.openKeyringFile()
	if err != nil {
		return nil, err
	}
	features := mesh.FeatureNetworks | mesh.FeatureAccess | mesh.FeatureRoutes | mesh.FeatureHolders |
		mesh.FeatureNameCheck | mesh.FeatureQuickCalls | r.space.Features() | r.policy.Features()
	return mesh.New(mesh.Options{
		Identity:     r.id,
		Secret:       r.member.Secret,
		Keyring:      r.member.Keyring,
		KeyringStore: keyring,
		Token:        r.token,
		Nickname:     o.Nickname,
		Features:     features,
		Ephemeral:    o.ephemeralTimeout(),
		Log:          r.log,

		Release:         o.Version,
		VaryingFeatures: r.ipv6.Features,

		Founding:  r.member.Founding,
		Accept:    r.mayJoin,
		Named:     r.member.Named,
		Found:     r.found,
		Targets:   r.member.Targets,
		Discovery: !o.NoDiscovery,
		ConnLimit: o.ConnLimit,
		IsRemoved: r.space.IsRemoved,

		BindHost:     bind,
		ListenOnHost: r.listenOnHost,
		Port:         o.Port,
		GossipPort:   DefaultGossipPort,
		GossipListen: o.gossipPort(),
		Endpoints:    r.endpoints,
		Device:       r.tunnels.Generation,
		Tunnel:       r.tunnels,
		Handle:       r.handleRPC,
		Datagrams:    r.serveRelayStream,

		HeardAt:         r.tunnels.HeardAt,
		ViaDefaultRoute: host.ViaDefaultRoute,
		OnAddresses:     r.Poke,

		Store:      r.db,
		OnChange:   r.names.LogsChanged,
		OnEvict:    r.pokeBoth,
		Urgent:     r.enforcesRules,
		Check:      r.checkEntry,
		IsRequired: r.space.IsRequired,
		Obsolete:   r.space.Obsolete,
	})
}

func (r *Router) newDiagnostics() *diagnostics.Service {
	return diagnostics.New(diagnostics.Options{
		Nickname:       r.o.Nickname,
		Version:        r.o.Version,
		StateDir:       r.o.StateDir,
		Port:           r.o.Port,
		DockerRequired: r.o.DockerAPI != "",
		Plugin:         !r.o.NoPlugin,
		Log:            r.log,
		Host:           r.host,
		Docker:         r.docker,
		Containers:     attach.Examiner{Containers: r.containers},
		Tunnels:        r.tunnels,
		Mesh:           r.mesh,
		Report:         r.Report,
		Directory:      r.directory,
		Reconcile:      r.pass,
		Conflicts:      r.conflicts,
		Published:      r.network.ExplainPorts,
		Access:         r.examineAccess,
	})
}
