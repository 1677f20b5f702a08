package attach

import (
	"slices"

	"weft/docker"
	"weft/docker/plugin"
)

// adoptEndpoints recovers a running container's endpoints on weft networks from its inspection. After a restore or the
// loss of the state file, adoptRunning recovers only the addresses, and Docker calls the driver again only when the
// container stops. An endpoint whose address the attachment lacks is left out. The container must be locked.
func (d *DockerDriver) adoptEndpoints(ctr docker.Container) error {
	a := d.store.get(ctr.ID)
	if a == nil {
		return nil
	}

	var updated *attachment
	for _, listed := range ctr.Networks {
		addr := listed.Addr.Addr()
		record := d.store.network(listed.ID)
		// Only the networks of weft's driver have a record.
		onWeft := listed.Endpoint != "" && record.Name != ""
		recorded := slices.ContainsFunc(a.Networks, func(e endpoint) bool { return e.ID == listed.Endpoint })
		joining := d.pendingEndpoint(listed.Endpoint).ID != ""
		isMissing := onWeft && !recorded && !joining
		if !isMissing || !hasAddr(a.Addrs, addr) {
			continue
		}

		ep, err := plugin.Endpoint{
			Network:  listed.ID,
			ID:       listed.Endpoint,
			Addr:     listed.Addr,
			MAC:      listed.MAC,
			IPv4Only: !listed.HasIPv6,
		}.WithOptions(listed.Options)
		if err != nil {
			return err
		}

		if updated == nil {
			updated = a.clone()
		}

		// The endpoint replaces whatever the state file had for its network or its address.
		stale := func(old endpoint) bool { return old.Network == listed.ID || old.Addr == addr }
		updated.Networks = append(slices.DeleteFunc(updated.Networks, stale), newEndpoint(ep, record))
		updated.addAddr(a.prefixOf(addr), listed.Static)
	}
	if updated == nil {
		return nil
	}

	if err := d.store.putCopy(updated); err != nil {
		return err
	}
	d.opts.Log.Info("recovered a container's networks from Docker", "container", shortKey(ctr.ID), "name", ctr.Name)
	return nil
}
