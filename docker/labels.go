package docker

import (
	"context"
	"fmt"

	"github.com/moby/moby/client"
)

// NameAndLabels returns the name and labels of a container, given its full ID. Unlike Inspect, it does not block while
// the container starts. Errors: ErrNotFound, ErrUnavailable.
func (c *Client) NameAndLabels(ctx context.Context, id string) (name string, labels map[string]string, err error) {
	filters := make(client.Filters).Add("id", id)
	listed, err := c.listContainers(ctx, client.ContainerListOptions{All: true, Filters: filters})
	if err != nil {
		return "", nil, err
	}

	for _, s := range listed {
		if s.ID == id {
			return listedContainer(s).Name, s.Labels, nil
		}
	}
	return "", nil, fmt.Errorf("list container %.12s: %w", id, ErrNotFound)
}
