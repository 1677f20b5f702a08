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

// LabelsOfNew returns the labels of the container with that name, if it has never run. It does not block while that
// container starts. found is also false if Docker does not respond.
func (c *Client) LabelsOfNew(ctx context.Context, name string) (labels map[string]string, found bool) {
	filters := make(client.Filters).Add("status", "created")
	listed, _ := c.listContainers(ctx, client.ContainerListOptions{All: true, Filters: filters})
	for _, s := range listed {
		if listedContainer(s).Name == name {
			labels, found = s.Labels, true
		}
	}
	return labels, found
}
