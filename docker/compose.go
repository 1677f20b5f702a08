package docker

import (
	"context"
	"fmt"
	"path"
	"slices"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/client"
)

// ServiceContainer is a container that `docker compose up` has created for a service.
type ServiceContainer struct {
	ListedContainer
	Service Service
	Labels  map[string]string
	New     bool // it has never run
	// HasState is set if it has a writable volume, or a writable bind mount where its image declares a volume.
	HasState bool
}

const serviceLabel = "com.docker.compose.service"

// Service identifies a service of a Compose project.
type Service struct{ Project, Name string }

func serviceOf(labels map[string]string) Service {
	return Service{labels[projectLabel], labels[serviceLabel]}
}

// ServiceContainers lists the containers of Compose services, without one-off containers and hooks. only selects one
// service if it has a project. With onlyNew, it lists those that have never run. Each listed container costs Docker
// a few milliseconds. It does not block while a container starts. Errors: ErrUnavailable.
func (c *Client) ServiceContainers(
	ctx context.Context, only Service, onlyNew bool,
) (found []ServiceContainer, err error) {
	// Unlike the project and the service, this label is not on the images that Compose builds.
	filters := make(client.Filters).Add("label", "com.docker.compose.oneoff=False")
	if only.Project != "" {
		filters.Add("label", projectLabel+"="+only.Project, serviceLabel+"="+only.Name)
	}
	if onlyNew {
		filters.Add("status", "created")
	}

	err = c.callAPI(ctx, func(api *engine) error {
		listed, err := api.ContainerList(ctx, client.ContainerListOptions{All: true, Filters: filters})
		for _, s := range listed.Items {
			if s.Labels["com.docker.compose.hook"] != "" {
				continue
			}

			holdsState := func(m container.MountPoint) bool {
				if m.RW && m.Type == mount.TypeBind {
					return c.declaresVolume(ctx, api, s.ImageID, m.Destination)
				}
				return m.RW && m.Type == mount.TypeVolume
			}
			found = append(found, ServiceContainer{
				ListedContainer: listedContainer(s),
				Service:         serviceOf(s.Labels),
				Labels:          s.Labels,
				New:             s.State == container.StateCreated,
				HasState:        slices.ContainsFunc(s.Mounts, holdsState),
			})
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list Compose containers: %w", err)
	}
	return found, nil
}

// declaresVolume reports whether an image has a VOLUME at a path. An image that cannot be inspected, as after
// `docker rmi --force`, declares none.
func (c *Client) declaresVolume(ctx context.Context, api *engine, image, destination string) bool {
	cached, _ := c.imageVolumes.Load(image)
	volumes, known := cached.([]string)
	if !known {
		r, err := api.ImageInspect(ctx, image)
		if err != nil || r.Config == nil {
			return false
		}
		for volume := range r.Config.Volumes {
			volumes = append(volumes, path.Clean(volume))
		}
		c.imageVolumes.Store(image, volumes)
	}
	return slices.Contains(volumes, path.Clean(destination))
}

// EndpointOwner returns the name of the container for which Docker has created an endpoint, or "" if Docker does not
// tell. Unlike Inspect, it does not block while that container starts.
func (c *Client) EndpointOwner(ctx context.Context, networkID, endpointID string) (name string) {
	n, _ := c.inspectNetwork(ctx, networkID)
	for _, e := range n.Containers {
		if e.EndpointID == endpointID {
			name = e.Name
		}
	}
	return name
}
