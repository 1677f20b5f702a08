package attach

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"weft/docker"
)

// watchLeftovers runs expireAbsent and releaseLeftovers whenever Docker's networks have been listed, and at intervals,
// until ctx is canceled.
func (d *DockerDriver) watchLeftovers(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-d.syncDone:
		case <-time.After(sweepInterval):
		}

		if err := errors.Join(d.expireAbsent(ctx), d.releaseLeftovers(ctx)); err != nil && ctx.Err() == nil {
			d.opts.Log.Warn("failed to release the addresses of removed networks; retrying", "err", err)
		}
	}
}

// releaseLeftovers releases the addresses that stopped containers have on removed networks, because each would keep its
// subnet in use. If such a container starts on another network, it gets a new address and keeps its access rules:
// see keptRules.
func (d *DockerDriver) releaseLeftovers(ctx context.Context) error {
	leftovers := d.findLeftovers()
	if len(leftovers) == 0 {
		return nil
	}

	// A missing record proves nothing, because the state file may have been lost.
	listCtx, cancel := context.WithTimeout(ctx, dockerTimeout)
	defer cancel()
	listed, err := d.opts.Docker.NetworkConfigs(listCtx, "")
	// A working Docker lists at least its predefined networks.
	if len(listed) == 0 {
		return err
	}

	// Release an address only if Docker confirms that its network is gone.
	for _, l := range leftovers {
		exists := slices.ContainsFunc(listed, func(c docker.NetworkConfig) bool { return c.ID == l.networkID })
		if exists || ctx.Err() != nil {
			continue
		}
		if err := d.releaseLeftover(l); err != nil {
			return err
		}
	}
	return nil
}

// leftover is a stopped container's endpoint on a network that this host does not know, or knows as removed or
// replaced.
type leftover struct{ containerID, networkID string }

// findLeftovers returns none while Docker does not respond. It omits addresses of the default subnet, which is always
// in use. A prune of the network "weft" therefore frees no static IP.
func (d *DockerDriver) findLeftovers() (found []leftover) {
	defaultSubnet := d.opts.Space.DefaultSubnet()
	if !defaultSubnet.IsValid() || !d.DockerIsUp() {
		return nil
	}

	// The containers of another data directory leave their addresses to those of a network that was created again,
	// which may need them all.
	networks, dir := d.store.allNetworks(), d.dataDir.Load()
	present := map[string]bool{}
	for id, record := range networks {
		if !dir.lacks(id) {
			present[record.Name] = true
		}
	}

	for _, a := range d.store.all() {
		for _, e := range a.Networks {
			record, known := networks[e.Network]
			removed := !known || !record.isLive() || (dir.lacks(e.Network) && present[record.Name])
			// The prefix length tells an address of the default subnet from one of a narrower subnet inside it.
			inDefault := defaultSubnet.Contains(e.Addr) &&
				slices.Contains(a.Addrs, netip.PrefixFrom(e.Addr, defaultSubnet.Bits()))
			if removed && !inDefault && !a.running {
				found = append(found, leftover{a.Key, e.Network})
			}
		}
	}
	return found
}

// releaseLeftover takes a container off a removed network, unless it is busy or has started since it was found.
func (d *DockerDriver) releaseLeftover(l leftover) error {
	unlock, ok := d.manager.keyLocks.Try(l.containerID)
	if !ok {
		return nil
	}
	defer unlock()

	a := d.store.get(l.containerID)
	if a == nil || isNamespaceAlive(a) {
		return nil
	}
	return d.retainEndpoints(a, func(e endpoint) bool { return e.Network != l.networkID })
}
