package docker

import (
	"context"
	"fmt"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/client"
)

// Listing is what Docker tells about a container even while that is starting.
type Listing struct {
	Name          string
	Labels        map[string]string
	SharesNetwork bool // it runs in the network namespace of another container
}

// Listing describes a container, given its full ID. Unlike Inspect, it does not block while the container starts.
// Errors: ErrNotFound, ErrUnavailable.
func (c *Client) Listing(ctx context.Context, id string) (Listing, error) {
	filters := make(client.Filters).Add("id", id)
	listed, err := c.listContainers(ctx, client.ContainerListOptions{All: true, Filters: filters})
	if err != nil {
		return Listing{}, err
	}

	for _, s := range listed {
		if s.ID == id {
			sharesNetwork := container.NetworkMode(s.HostConfig.NetworkMode).IsContainer()
			return Listing{Name: listedContainer(s).Name, Labels: s.Labels, SharesNetwork: sharesNetwork}, nil
		}
	}
	return Listing{}, fmt.Errorf("list container %.12s: %w", id, ErrNotFound)
}
