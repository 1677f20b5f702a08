package docker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/client"
	"github.com/moby/moby/client/pkg/versions"
)

// inspectNetwork inspects a network by its name or ID. Errors: ErrNotFound, ErrUnavailable.
func (c *Client) inspectNetwork(ctx context.Context, nameOrID string) (network.Inspect, error) {
	var inspected client.NetworkInspectResult
	err := c.callAPI(ctx, func(api *engine) (err error) {
		inspected, err = api.NetworkInspect(ctx, nameOrID, client.NetworkInspectOptions{})
		return err
	})
	return inspected.Network, err
}

// DataDirID identifies Docker's data directory, or is empty if that is not possible. It is the ID of the network
// "none", which Docker creates in an empty directory and never removes. The engine's own ID would not do, because
// before Docker 23 it is stored elsewhere. Errors: ErrUnavailable.
func (c *Client) DataDirID(ctx context.Context) (string, error) {
	n, err := c.inspectNetwork(ctx, "none")
	if err != nil && !errors.Is(err, ErrNotFound) {
		return "", fmt.Errorf("inspect network none: %w", err)
	}
	return n.ID, nil
}

// MakeNetwork creates a network with driver as its network and IPAM driver, unless any network has that name.
// It reports whether it created one. Errors: ErrUnavailable.
func (c *Client) MakeNetwork(ctx context.Context, name, driver string, subnet netip.Prefix) (made bool, err error) {
	// Look the name up first, because older Docker releases accept a second network with the same name.
	_, err = c.inspectNetwork(ctx, name)
	if err == nil {
		return false, nil
	}

	if errors.Is(err, ErrNotFound) {
		err = c.callAPI(ctx, func(api *engine) error {
			_, err := api.NetworkCreate(ctx, name, client.NetworkCreateOptions{
				Driver: driver,
				IPAM:   &network.IPAM{Driver: driver, Config: []network.IPAMConfig{{Subnet: subnet}}},
			})
			return err
		})
	}
	// A conflict means that the network was created concurrently.
	if errdefs.IsConflict(err) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("create the network %s: %w", name, err)
	}
	return true, nil
}

// RemoveNetwork removes a network with the given name or ID and driver, unless a running or stopped container uses it.
// It does nothing if there is no such network. Errors: ErrUnavailable.
func (c *Client) RemoveNetwork(ctx context.Context, name, driver string) (removed bool, err error) {
	err = c.callAPI(ctx, func(api *engine) error {
		n, err := api.NetworkInspect(ctx, name, client.NetworkInspectOptions{})
		if err != nil || n.Network.Driver != driver {
			return err
		}

		// Docker itself refuses the removal only for running containers. A stopped one could not start again without
		// its network.
		all, err := api.ContainerList(ctx, client.ContainerListOptions{All: true})
		isUser := func(s container.Summary) bool { return usesNetwork(s, n.Network.ID) }
		if err != nil || slices.ContainsFunc(all.Items, isUser) {
			return err
		}

		_, err = api.NetworkRemove(ctx, n.Network.ID, client.NetworkRemoveOptions{})
		removed = err == nil
		return err
	})
	if err != nil && !errors.Is(err, ErrNotFound) {
		return false, fmt.Errorf("remove the network %s: %w", name, err)
	}
	return removed, nil
}

// usesNetwork reports whether a container refers to a network by its ID. Until its first start, its endpoints have only
// a name, and an ID that the user gave is only in its network mode.
func usesNetwork(s container.Summary, networkID string) bool {
	if mode := s.HostConfig.NetworkMode; mode != "" && strings.HasPrefix(networkID, mode) {
		return true
	}
	return slices.ContainsFunc(listedContainer(s).Endpoints, func(e Endpoint) bool { return e.NetworkID == networkID })
}

// NetworkConfig is a network with the settings that it was created with.
type NetworkConfig struct {
	ID, Name string
	Subnet   netip.Prefix // IPv4; invalid if it has none
	Internal bool         // created with --internal
	Driver   string
	Gateway  netip.Addr        // IPv4; invalid if it has none
	Reserved []netip.Addr      // from --aux-address, sorted
	Options  map[string]string // driver options
	IPv6     bool              // created with --ipv6
	Range    netip.Prefix      // IPv4, from --ip-range; invalid for the whole subnet
	Project  string            // the Compose project that created it; may be empty
	Labels   map[string]string
	Created  time.Time
}

// NetworkConfigs returns the networks with that driver, or all networks if it is empty. Errors: ErrUnavailable.
func (c *Client) NetworkConfigs(ctx context.Context, driver string) ([]NetworkConfig, error) {
	filters := make(client.Filters)
	if driver != "" {
		filters.Add("driver", driver)
	}
	return c.listNetworks(ctx, cmp.Or(driver, "Docker"), filters)
}

// NetworksNamed returns the networks that have one of these names. Errors: ErrUnavailable.
func (c *Client) NetworksNamed(ctx context.Context, names []string) ([]NetworkConfig, error) {
	// Docker compiles each pattern again for each network, so there is only one.
	var quoted []string
	for _, name := range names {
		quoted = append(quoted, regexp.QuoteMeta(name))
	}
	return c.listNetworks(ctx, "Docker", make(client.Filters).Add("name", "^("+strings.Join(quoted, "|")+")$"))
}

// listNetworks returns the networks that pass the filters. owner describes them in an error.
func (c *Client) listNetworks(
	ctx context.Context, owner string, filters client.Filters,
) (found []NetworkConfig, err error) {
	err = c.callAPI(ctx, func(api *engine) error {
		all, err := api.NetworkList(ctx, client.NetworkListOptions{Filters: filters})

		for _, n := range all.Items {
			config := NetworkConfig{
				ID:       n.ID,
				Name:     n.Name,
				Internal: n.Internal,
				Driver:   n.Driver,
				Options:  n.Options,
				IPv6:     n.EnableIPv6,
				Project:  n.Labels[projectLabel],
				Labels:   n.Labels,
				Created:  n.Created,
			}

			// A dual-stack network has one IPAM entry for each address family.
			for _, conf := range n.IPAM.Config {
				if conf.Subnet.Addr().Is4() {
					config.Subnet, config.Gateway, config.Range = conf.Subnet, conf.Gateway, conf.IPRange.Masked()
					config.Reserved = slices.SortedFunc(maps.Values(conf.AuxAddress), netip.Addr.Compare)
				}
			}
			found = append(found, config)
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list the networks of %s: %w", owner, err)
	}
	return found, nil
}

// EndpointSubnet returns the IPv4 subnet that the containers on a network have their addresses in. It
// is invalid if the network has no container or no longer exists. Errors: ErrUnavailable.
func (c *Client) EndpointSubnet(ctx context.Context, id string) (subnet netip.Prefix, err error) {
	n, err := c.inspectNetwork(ctx, id)
	for _, e := range n.Containers {
		subnet = cmp.Or(subnet, e.IPv4Address.Masked())
	}
	if err != nil && !errors.Is(err, ErrNotFound) {
		return subnet, fmt.Errorf("inspect the network %s: %w", id, err)
	}
	return subnet, nil
}

// AcceptsRoutedPool reports whether Docker accepts a pool that an IPAM driver has chosen and that
// overlaps a route of the host. Before Docker 28 it requests other pools forever. It reports false if
// Docker does not answer.
func (c *Client) AcceptsRoutedPool(ctx context.Context) (accepts bool) {
	err := c.callAPI(ctx, func(api *engine) error {
		ping, err := api.Ping(ctx, client.PingOptions{})
		accepts = versions.GreaterThanOrEqualTo(ping.APIVersion, "1.48")
		return err
	})
	return accepts && err == nil
}

// Connect connects a container to a network, with a static address if addr is valid. Errors: ErrNotFound,
// ErrUnavailable.
func (c *Client) Connect(ctx context.Context, container, name string, addr netip.Addr) error {
	err := c.callAPI(ctx, func(api *engine) error {
		o := client.NetworkConnectOptions{Container: container, EndpointConfig: &network.EndpointSettings{}}
		if addr.IsValid() {
			o.EndpointConfig.IPAMConfig = &network.EndpointIPAMConfig{IPv4Address: addr}
		}
		_, err := api.NetworkConnect(ctx, name, o)
		return err
	})
	if err != nil {
		return fmt.Errorf("connect the container to the network %s: %w", name, err)
	}
	return nil
}
