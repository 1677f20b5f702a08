package attach

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"net/netip"

	"weft/api"
	"weft/docker"
)

// This file has the refusals of containers that Docker starts.
//
// Only a new container is refused: one that has never run. Any other keeps starting, also after an upgrade or a change
// of settings, and has a notice instead. If Docker does not respond, the container may be an existing one, so it starts
// too. While Docker does not serve its API yet, it starts only containers that have run before.
//
// After a failed Join, Docker 29.0 to 29.9 remove the network from the container, whose next start then succeeds
// without weft. Those versions name the container in RequestAddress, so the refusals come there, or in CreateEndpoint
// if they depend on the endpoint's options. Earlier versions name it only in Join, and keep the network.

// errDockerUnseen fails each start on a host where weft cannot reach the containers' network namespaces.
var errDockerUnseen = &api.Error{
	Err:        hostFault{errors.New("weft cannot see Docker's processes")},
	HintText:   "run weft's container with --pid host",
	HTTPStatus: http.StatusConflict,
}

// checkStart returns an error if the container with that name must not start. key is its ID, or "" if that is unknown.
func (d *DockerDriver) checkStart(ctx context.Context, name string) (key string, err error) {
	if !d.DockerIsUp() {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(ctx, labelTimeout)
	defer cancel()

	c := d.opts.Docker.Named(ctx, name)
	if !c.New {
		return c.ID, nil
	}
	if err := d.opts.Copies.CheckStart(c); err != nil {
		return c.ID, err
	}
	ports, err := d.opts.Docker.StoredBindings(ctx, c.ID)
	if err != nil {
		d.opts.Log.Warn("checking a container's published ports only when it joins", "name", name, "err", err)
	}
	return c.ID, d.checkSetup(ctx, c, ports)
}

// checkEndpoint makes the checks of takeAddress that depend on a new endpoint's options, if RequestAddress has
// identified the container.
func (d *DockerDriver) checkEndpoint(tx *storeTx, ep endpoint) error {
	key, known := d.requesters.LoadAndDelete(ep.Addr)
	if !known {
		return nil
	}
	if a := tx.attached[key.(string)]; a != nil && isNamespaceAlive(a) {
		if err := a.checkInterface(ep); err != nil {
			return err
		}
	}
	return tx.checkMAC(key.(string), ep.MAC)
}

// rememberRequester lets checkEndpoint know for which container Docker has obtained an address. key may be empty.
func (d *DockerDriver) rememberRequester(addr netip.Addr, key string) {
	if key == "" {
		d.requesters.Delete(addr)
	} else {
		d.requesters.Store(addr, key)
	}
}

// checkJoining is checkStart for Docker's Join, which has the container's ports. If RequestAddress has admitted the
// container, it checks only what that call may have missed: the ports, and the network of `docker network connect`.
func (d *DockerDriver) checkJoining(ctx context.Context, ep endpoint, ports []docker.Binding) error {
	var networkAlone setup
	d.manager.addNetwork(&networkAlone, d.store.network(ep.Network))
	wasAdmitted := d.requestsHaveNames.Load()
	nothingMissed := wasAdmitted && len(ports) == 0 && networkAlone.bypasses(Access{}, d.opts.Domain) == nil
	if nothingMissed || !d.DockerIsUp() {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, labelTimeout)
	defer cancel()
	c := d.opts.Docker.Named(ctx, d.opts.Docker.EndpointOwner(ctx, ep.Network, ep.ID))
	switch {
	// A network that fails its purpose takes no further container. This one keeps running as it was.
	case c.Running && !wasOn(d.store.get(c.ID), ep.Network):
		networkAlone.labels = c.Labels
		return d.refuseBypass(c, networkAlone)
	case !c.New:
		return nil
	// News of another home must not refuse it now.
	case !wasAdmitted:
		if err := d.opts.Copies.CheckStart(c); err != nil {
			return err
		}
	}
	return d.checkSetup(ctx, c, ports)
}

// checkSetup returns an error if a new container's ports or networks bypass weft.
func (d *DockerDriver) checkSetup(ctx context.Context, c docker.ServiceContainer, ports []docker.Binding) error {
	// The default address of its ports may come from daemon.json.
	if len(ports) > 0 && d.opts.PrepareGateway != nil {
		d.opts.PrepareGateway(ctx)
	}

	// Only Docker's silence is an error.
	s, _ := d.manager.readSetup(ctx, c.Labels, c.Endpoints, ports)
	return d.refuseBypass(c, s)
}

// refuseBypass returns an error for the first bypass that refuses a container with this setup.
func (d *DockerDriver) refuseBypass(c docker.ServiceContainer, s setup) error {
	// The container may be about to inherit rules, or to get those of a sidecar.
	a := &attachment{Key: c.ID, Name: c.Name, Access: Access{}.withLabels(c.ID, c.Labels)}
	a.Access = a.Access.withName(c.ID, c.Name, c.Labels)
	d.store.with(func(tx *storeTx) { maps.Clone(tx.keptRules.byID).enterSlot(tx.attached, a, Access{}) })

	for _, b := range d.manager.bypassesOf(a, s) {
		if b.refuses {
			return api.BadRequest(b.Hint, "container %s: %s", c.Name, b.Message)
		}
	}
	return nil
}
