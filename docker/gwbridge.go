package docker

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/client"
	"github.com/moby/moby/client/pkg/versions"
)

const (
	gatewayBridge = "docker_gwbridge"
	// defaultsProbe is the name of the network that BridgeDefaults creates for a moment.
	defaultsProbe = "weft-bridge-defaults"
)

// BridgeDefaults returns the options that Docker gives to new bridge networks: default-network-opts in daemon.json. The
// API does not report them, so it creates, inspects and removes a config-only network, which has no interface, subnet
// or rules. Calls must not overlap. Errors: ErrUnavailable.
func (c *Client) BridgeDefaults(ctx context.Context) (options map[string]string, err error) {
	err = c.callAPI(ctx, func(api *engine) error {
		ping, err := api.Ping(ctx, client.PingOptions{})
		// Docker 24 added the setting.
		if err != nil || versions.LessThan(ping.APIVersion, "1.43") {
			return err
		}

		remove := func(id string) error {
			_, err := api.NetworkRemove(ctx, id, client.NetworkRemoveOptions{})
			return err
		}

		// An interrupted call may have left its network behind.
		leftover, err := api.NetworkInspect(ctx, defaultsProbe, client.NetworkInspectOptions{})
		if err == nil && leftover.Network.ConfigOnly {
			err = remove(leftover.Network.ID)
		}
		if err != nil && !errdefs.IsNotFound(err) {
			return err
		}

		// Docker adds its defaults to the options of the new network.
		configOnly := client.NetworkCreateOptions{Driver: "bridge", ConfigOnly: true}
		probe, err := api.NetworkCreate(ctx, defaultsProbe, configOnly)
		if err != nil {
			return err
		}

		r, err := api.NetworkInspect(ctx, probe.ID, client.NetworkInspectOptions{})
		options = r.Network.Options
		return errors.Join(err, remove(probe.ID))
	})
	if err != nil {
		return nil, fmt.Errorf("read Docker's default options for bridges: %w", err)
	}
	return options, nil
}

// GatewayBridge is docker_gwbridge, which Docker adds for egress and published ports to containers whose networks have
// no gateway.
type GatewayBridge struct {
	ID      string            // empty if it does not exist
	Options map[string]string // of the bridge driver
	Members []string          // IDs of containers, and names of Swarm's sandboxes

	network   network.Network
	endpoints map[string]network.EndpointResource // by member
}

// GatewayBridge inspects docker_gwbridge. Errors: ErrUnavailable.
func (c *Client) GatewayBridge(ctx context.Context) (GatewayBridge, error) {
	n, err := c.inspectNetwork(ctx, gatewayBridge)
	b := GatewayBridge{n.ID, n.Options, slices.Sorted(maps.Keys(n.Containers)), n.Network, n.Containers}
	if err != nil && !errors.Is(err, ErrNotFound) {
		return b, fmt.Errorf("inspect network %s: %w", gatewayBridge, err)
	}
	return b, nil
}

// CreateGatewayBridge creates docker_gwbridge through the API, which applies BridgeDefaults. Docker does not when it
// creates that network itself. If old exists, it must have no members: it is replaced, and the new one keeps its
// subnets, labels and old.Options. Errors: ErrUnavailable.
func (c *Client) CreateGatewayBridge(ctx context.Context, old GatewayBridge) error {
	opts := client.NetworkCreateOptions{
		Driver: "bridge",
		Options: map[string]string{
			"com.docker.network.bridge.name":       gatewayBridge,
			"com.docker.network.bridge.enable_icc": "false", // it separates the containers of different networks
		},
	}
	maps.Copy(opts.Options, old.Options)

	err := c.callAPI(ctx, func(api *engine) error {
		// Both networks have the same name, interface and subnets, so the old one must be removed first.
		if old.ID != "" {
			n := old.network
			opts.IPAM, opts.Labels = &n.IPAM, n.Labels
			if n.EnableIPv6 {
				opts.EnableIPv6 = &n.EnableIPv6
			}
			if _, err := api.NetworkRemove(ctx, old.ID, client.NetworkRemoveOptions{}); err != nil {
				return err
			}
		}

		_, err := api.NetworkCreate(ctx, gatewayBridge, opts)
		return err
	})
	if err != nil {
		return fmt.Errorf("create the network %s: %w", gatewayBridge, err)
	}
	return nil
}

// GatewayUser is a container on docker_gwbridge.
type GatewayUser struct {
	Name string
	Addr netip.Addr // its IPv4 address on the bridge
	// Published lists its own ports that are published, such as 80/tcp.
	Published []string
	// Defaulted lists where it has published ports without choosing an address, such as 0.0.0.0:80/tcp.
	Defaulted []string
}

// GatewayUsers returns the members of bridge that are on a network of the given driver, sorted by name. Errors:
// ErrUnavailable.
func (c *Client) GatewayUsers(
	ctx context.Context, bridge GatewayBridge, driver string,
) (users []GatewayUser, err error) {
	networks, err := c.NetworkConfigs(ctx, driver)
	if err != nil {
		return nil, err
	}

	usesDriver := func(e Endpoint) bool {
		return slices.ContainsFunc(networks, func(n NetworkConfig) bool { return n.ID == e.NetworkID })
	}

	err = c.callAPI(ctx, func(api *engine) error {
		// callAPI may run this function twice.
		users = nil
		running, err := api.ContainerList(ctx, client.ContainerListOptions{})
		for _, s := range running.Items {
			listed := listedContainer(s)
			// Docker's list omits docker_gwbridge from a container's networks, so membership comes from the bridge.
			if !slices.Contains(bridge.Members, s.ID) || !slices.ContainsFunc(listed.Endpoints, usesDriver) {
				continue
			}

			user := GatewayUser{
				Name:      listed.Name,
				Addr:      bridge.endpoints[s.ID].IPv4Address.Addr(),
				Published: publishedPorts(s),
			}

			// Only an inspection shows whether the user has chosen the address of a published port.
			if len(user.Published) > 0 {
				r, err := api.ContainerInspect(ctx, s.ID, client.ContainerInspectOptions{})
				if err != nil && !errdefs.IsNotFound(err) {
					return err
				}
				user.Defaulted = defaultedPorts(r.Container)
			}
			users = append(users, user)
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("list the containers on %s: %w", gatewayBridge, err)
	}

	slices.SortFunc(users, func(a, b GatewayUser) int { return strings.Compare(a.Name, b.Name) })
	return users, nil
}

// publishedPorts returns GatewayUser.Published.
func publishedPorts(s container.Summary) (out []string) {
	for _, p := range s.Ports {
		if p.PublicPort != 0 {
			out = append(out, fmt.Sprintf("%d/%s", p.PrivatePort, p.Type))
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// defaultedPorts returns GatewayUser.Defaulted.
func defaultedPorts(in container.InspectResponse) (out []string) {
	if in.NetworkSettings == nil || in.HostConfig == nil {
		return nil
	}

	for port, bindings := range in.NetworkSettings.Ports {
		for _, b := range bindings {
			// NetworkSettings has the bindings in effect, and HostConfig those that -p has requested. A request without
			// a host port, or with a range, lets Docker pick the port.
			chosen := slices.ContainsFunc(in.HostConfig.PortBindings[port], func(requested network.PortBinding) bool {
				anyPort := requested.HostPort == "" || requested.HostPort == "0" ||
					strings.Contains(requested.HostPort, "-")
				return requested.HostIP == b.HostIP && (anyPort || requested.HostPort == b.HostPort)
			})
			if !chosen && b.HostIP.IsValid() {
				out = append(out, net.JoinHostPort(b.HostIP.String(), b.HostPort)+"/"+string(port.Proto()))
			}
		}
	}

	slices.Sort(out)
	return out
}
