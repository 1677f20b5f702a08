package docker

import (
	"context"
	"net/netip"

	"github.com/moby/moby/client"
)

// LiveEndpoint is a running container's connection to a network, as Docker has recorded it.
type LiveEndpoint struct {
	ID        string
	Network   string // name
	NetworkID string
	Container string // ID
	Name      string // of the container
	Addr      netip.Prefix
	Static    bool // the address was chosen with --ip
	MAC       string
	Options   map[string]string // from --driver-opt, if Docker lists them; Client.Endpoint always has them
}

// LiveEndpoints lists the IPv4 endpoints of all running containers. Errors: ErrUnavailable.
func (c *Client) LiveEndpoints(ctx context.Context) (all []LiveEndpoint, err error) {
	list, err := c.listContainers(ctx, client.ContainerListOptions{})
	if err != nil {
		return nil, err
	}

	for _, s := range list {
		listed := listedContainer(s)
		for _, e := range listed.Endpoints {
			if listed.Running && e.Addr.IsValid() {
				// ListedContainer omits the endpoint's ID, prefix length and MAC address.
				settings := s.NetworkSettings.Networks[e.Network]
				all = append(all, LiveEndpoint{
					ID:        settings.EndpointID,
					Network:   e.Network,
					NetworkID: e.NetworkID,
					Container: s.ID,
					Name:      listed.Name,
					Addr:      netip.PrefixFrom(e.Addr, settings.IPPrefixLen),
					Static:    e.Static.IsValid(),
					MAC:       settings.MacAddress.String(),
					Options:   settings.DriverOpts,
				})
			}
		}
	}
	return all, nil
}
