package router

import (
	"context"

	"weft/docker/plugin"
	"weft/router/attach"
)

// gatewayDriver is the network driver, extended to prepare docker_gwbridge before Docker connects a container to it.
type gatewayDriver struct {
	attach.TrackedDriver
	components *components // its network is created after the driver
}

// JoinSandbox implements [plugin.Driver].
func (d gatewayDriver) JoinSandbox(ctx context.Context, network, id string, s plugin.Sandbox) (plugin.Joined, error) {
	j, err := d.TrackedDriver.JoinSandbox(ctx, network, id, s)
	if err == nil && !j.Internal {
		d.components.dockerNetwork.PrepareGateway(ctx)
	}
	return j, err
}
