package docker

import (
	"context"
	"fmt"

	"github.com/moby/moby/client"
)

// NameAndLabels returns the name and labels of a container, given its full ID. Unlike Inspect, it does not block while
// the container starts. Errors: ErrNotFound, ErrUnavailable.
func (c *Client) NameAndLabels(ctx context.Context, id string) (name string, labels map[string]string, err error) {
	var listed client.ContainerListResult
	err = c.callAPI(ctx, func(api *engine) (err error) {
		filters := make(client.Filters).Add("id", id)
		listed, err = api.ContainerList(ctx, client.ContainerListOptions{All: true, Filters: filters})
		return err
	})
	if err != nil {
		return "", nil, fmt.Errorf("list containers: %w", err)
	}

	for _, s := range listed.Items {
		if s.ID == id {
			return listedContainer(s).Name, s.Labels, nil
		}
	}
	return "", nil, fmt.Errorf("list container %.12s: %w", id, ErrNotFound)
}

// LabelsOfNew returns the labels of the container with that name, if it has never run. It does not block while that
// container starts. found is also false if Docker does not respond.
func (c *Client) LabelsOfNew(ctx context.Context, name string) (labels map[string]string, found bool) {
	_ = c.callAPI(ctx, func(api *engine) error {
		filters := make(client.Filters).Add("status", "created")
		listed, err := api.ContainerList(ctx, client.ContainerListOptions{All: true, Filters: filters})
		for _, s := range listed.Items {
			if listedContainer(s).Name == name {
				labels, found = s.Labels, true
			}
		}
		return err
	})
	return labels, found
}
