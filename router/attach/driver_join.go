package attach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"weft/api"
	"weft/docker/plugin"
	"weft/host"
	"weft/ipam"
)

// connectTimeout is how long a container's start waits while another host may own its address. After a reboot,
// that lasts until this host has reached a peer.
const connectTimeout = 5 * time.Second

// defaultInterface is the name of a container's mesh interface unless an endpoint asks for another.
const defaultInterface = "ethwe"

// AddEndpoint records which endpoint an address was obtained for.
func (n *Networks) AddEndpoint(ctx context.Context, e plugin.Endpoint) error {
	if n.store.owner(e.Addr.Addr()) == nil {
		return &api.Error{
			Msg:  fmt.Sprintf("address %v was not allocated by this host", e.Addr.Addr()),
			Tip:  "start the container again",
			Code: 409,
		}
	}
	for _, setting := range e.Sysctls {
		if err := host.CheckSysctl(setting); err != nil {
			return err
		}
	}
	w := n.endpointNetwork(ctx, e.Network)
	n.mu.Lock()
	defer n.mu.Unlock()
	n.endpoints[e.ID] = newEndpoint(e, w)
	return nil
}

func newEndpoint(e plugin.Endpoint, w networkRecord) endpoint {
	return endpoint{
		Network:   e.Network,
		ID:        e.ID,
		Addr:      e.Addr.Addr(),
		MAC:       e.MAC,
		Interface: e.Interface,
		MTU:       w.MTU,
		Sysctls:   e.Sysctls,
		NoIPv6:    declinesIPv6(e, w),
	}
}

// JoinSandbox connects a container to the mesh. If its network namespace exists, the result may offer Docker
// the container's interface, and Moved completes the join. Docker before 28 creates the namespace of a starting
// container only after this call, so the join then completes in the background.
func (n *Networks) JoinSandbox(ctx context.Context, network, id string, s plugin.Sandbox) (plugin.Joined, error) {
	return n.join(ctx, network, id, s, true)
}

func (n *Networks) join(
	ctx context.Context, network, id string, s plugin.Sandbox, offer bool,
) (j plugin.Joined, err error) {
	n.mu.Lock()
	e, known := n.endpoints[id]
	n.mu.Unlock()
	if !known || e.Network != network {
		return j, &api.Error{
			Msg:  "weft was restarted while the container was being started",
			Tip:  "start it again",
			Code: 409,
		}
	}
	if s.Root == "" {
		return j, &api.Error{
			Err:  hostFault{errors.New("weft cannot see Docker's processes")},
			Tip:  "run weft's container with --pid host",
			Code: 409,
		}
	}
	j.Internal, j.Name = n.store.network(network).Internal, e.interfaceName()
	nsid, err := host.FindNetNS(s.Root, s.Path)
	switch {
	case err != nil:
		return j, fmt.Errorf("find the container's network namespace: %w", err)
	case nsid == "":
		return j, n.deferJoin(ctx, unfinishedJoin{e, s.Path, s.Root})
	}
	j.Offered, err = n.wire(ctx, e, nsid, offer)
	return j, err
}

// wire gives the container in a network namespace the address of its endpoint. If offer is set it may
// return an interface for Docker to move; otherwise the container is connected when wire returns.
func (n *Networks) wire(ctx context.Context, e endpoint, nsid string, offer bool) (offered string, err error) {
	key, pid := containerIn(nsid)
	if key == "" {
		return "", errors.New("no container process is visible in the endpoint's network namespace")
	}
	unlock, err := n.lock(ctx, key)
	if err != nil {
		return "", err
	}
	defer unlock()
	rules, name := n.joinAccess(ctx, key)
	a, err := n.take(key, e, pidNetNS(pid), nsid, rules)
	if err != nil {
		return "", err
	}
	if name != "" {
		a.listedName = name
		n.store.mark(n.store.get(key), func(stored *attachment) { stored.listedName = name })
	}
	defer n.cs.watcher.inspectLater(key)
	if offer && !a.running {
		n.anticipateOptOut(a)
		offered, err = n.cs.o.Host.Offer(n.cs.port(a), a.prefixOf(e.Addr))
	}
	if offered == "" && err == nil {
		err = n.connect(ctx, a)
	}
	if err != nil {
		return "", err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.endpoints, e.ID)
	if offered != "" {
		n.offered[e.ID] = key
	}
	return offered, nil
}

// Moved connects a container whose interface Docker has moved and configured.
func (n *Networks) Moved(ctx context.Context, id string) error {
	n.mu.Lock()
	key := n.offered[id]
	delete(n.offered, id)
	n.mu.Unlock()
	if key == "" {
		return nil
	}
	unlock, err := n.lock(ctx, key)
	if err != nil {
		return err
	}
	defer unlock()
	defer n.cs.watcher.inspectLater(key)
	a := n.store.get(key)
	if a == nil {
		return nil
	}
	return n.connect(ctx, a.clone())
}

// connect configures a container's interface and lets its traffic through. If its address may still be
// another host's after connectTimeout, the interface stays unplugged until that is settled: failing the
// start would leave containers with a restart policy down for good. The container must be locked.
func (n *Networks) connect(ctx context.Context, a *attachment) (err error) {
	cs := n.cs
	wait, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	ended := cs.o.Passes.Until(wait, func() bool {
		err = cs.wire(a)
		return !ipam.Waits(err)
	})
	if ended != nil && ctx.Err() == nil {
		cs.o.Log.Warn("the container starts with its mesh interface disconnected", a.logAttrs("err", err)...)
		if err = nil; !a.running {
			err = cs.o.Host.Park(cs.port(a))
		}
	}
	if err != nil {
		return err
	}
	n.serve()
	if !a.starting { // see logStart
		cs.o.Log.Info("container joined a network", a.logAttrs()...)
	}
	routes := cs.port(a).Routes
	n.applyJoin(ctx)
	if !slices.Equal(routes, cs.port(a).Routes) { // the pass has learned of the network, and Wire skips this container
		return cs.rewire(a.Key)
	}
	return nil
}

// macTakenLocked returns an error if a running container other than key has the MAC address, because the bridge
// would deliver frames to only one of them.
func (n *Networks) macTakenLocked(key, mac string) error {
	for _, other := range n.store.attached {
		if mac != "" && other.Key != key && other.running && other.wantedMAC() == mac {
			return &api.Error{
				Msg:  fmt.Sprintf("the MAC address %s is in use by %s", mac, shortKey(other.Key)),
				Tip:  "omit --mac-address",
				Code: 409,
			}
		}
	}
	return nil
}

// take transfers an endpoint's address to a container, from a reservation or a stopped container. It returns a
// copy of the attachment with the given namespace and access rules. The container must be locked.
func (n *Networks) take(key string, e endpoint, netns, nsid string, rules Access) (*attachment, error) {
	cs := n.cs
	n.store.mu.Lock()
	defer n.store.mu.Unlock()
	from := n.store.ownerLocked(e.Addr)
	if from == nil {
		return nil, &api.Error{
			Msg:  fmt.Sprintf("address %v was released while the container was being started", e.Addr),
			Tip:  "start it again",
			Code: 409,
		}
	}
	if from.Key != key && !from.isReservation() && sameNamespace(from) && !from.awaitsJoin(e.Addr) {
		return nil, &api.Error{
			Msg:  fmt.Sprintf("address %v is in use by %s", e.Addr, shortKey(from.Key)),
			Tip:  "`weft ps` lists the addresses in use",
			Code: 409,
		}
	}
	if err := n.macTakenLocked(key, e.MAC); err != nil {
		return nil, err
	}
	a := &attachment{Key: key, Servers: []netip.Addr{}} // it uses Docker's embedded DNS server
	if have := n.store.attached[key]; have != nil {
		a = have.clone()
	}
	if a.NSID != nsid || !sameNamespace(a) {
		a.begin()
	}
	a.NetNS, a.NSID, a.Access = netns, nsid, rules
	if err := a.checkInterface(e); err != nil {
		return nil, err
	}
	p := from.prefixOf(e.Addr)
	claimed := slices.Contains(from.Claimed, e.Addr)
	had := a.clone()
	old := a.enter(e)
	a.addAddr(p, claimed)
	if a.Default != "" {
		a.addName(attachedName{FQDN: a.Default, Addr: e.Addr})
	}
	change := []*attachment{a}
	if from.Key != key {
		b := from.clone()
		b.dropAddr(e.Addr)
		change = append(change, b)
	}
	// Docker before 29 does not say which container it starts, so the address that this one had may
	// already have been returned for another.
	passOn := n.reservationLocked(had, old)
	if passOn != nil {
		change = append(change, passOn)
	}
	if err := n.store.putLocked(change...); err != nil {
		return nil, err
	}
	delete(n.returned, e.Addr)
	if from.Key != key {
		cs.o.Space.Move(e.Addr, from.Key, key)
	}
	switch {
	case passOn != nil:
		delete(n.returned, old)
		cs.o.Space.Move(old, key, passOn.Key)
	case old.IsValid():
		cs.o.Space.Free(key, old)
	}
	return a.clone(), nil
}

// prefixOf returns one of the attachment's addresses with its prefix length.
func (a *attachment) prefixOf(addr netip.Addr) netip.Prefix {
	return a.Addrs[slices.IndexFunc(a.Addrs, func(p netip.Prefix) bool { return p.Addr() == addr })]
}

// awaitsJoin reports whether a starting container has addr only from networks that it has not joined yet. A network
// that was recreated has two endpoints with the same address, of which the old one is never joined.
func (a *attachment) awaitsJoin(addr netip.Addr) bool {
	awaits := false
	for _, e := range a.Networks {
		if e.Addr == addr {
			if e.ID != "" {
				return false
			}
			awaits = true
		}
	}
	return awaits
}

func (e endpoint) interfaceName() string { return cmp.Or(e.Interface, defaultInterface) }

// checkInterface returns an error if e asks for another interface name than the container has.
func (a *attachment) checkInterface(e endpoint) error {
	has := ""
	if a.running {
		has = defaultInterface // from `weft attach`, unless an endpoint names it
	}
	for _, other := range a.Networks {
		if other.ID != "" {
			has = other.interfaceName()
		}
	}
	if has == "" || has == e.interfaceName() {
		return nil
	}
	return api.BadRequest("set the same interface name on all of the container's weft networks",
		"a container has one interface for all weft networks, and it cannot be named both %s and %s",
		has, e.interfaceName())
}

// begin marks the container as starting, with none of its networks joined. Docker joins them one at a time, and
// may request the address for the next one only then.
func (a *attachment) begin() {
	a.starting, a.running = true, false
	for i := range a.Networks {
		a.Networks[i].ID = ""
	}
}

// enter adds an endpoint, and returns the container's previous address on that network if it must be released.
func (a *attachment) enter(e endpoint) (old netip.Addr) {
	if i := slices.IndexFunc(a.Networks, func(was endpoint) bool { return was.Network == e.Network }); i >= 0 {
		was := a.Networks[i].Addr
		a.Networks = slices.Delete(a.Networks, i, i+1)
		other := slices.IndexFunc(a.Networks, func(o endpoint) bool { return o.Addr == e.Addr })
		switch {
		case was == e.Addr:
		case other >= 0: // Docker requests the addresses of one subnet in any order
			a.Networks[other].Addr = was
		default:
			a.dropAddr(was)
			old = was
		}
	}
	a.Networks = append(a.Networks, e)
	return old
}
