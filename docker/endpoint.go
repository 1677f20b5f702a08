package docker

import (
	"context"
	"net/netip"
	"path"
	"slices"
	"strings"

	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/client"
)

func fromEndpoint(name string, e *network.EndpointSettings) Network {
	n := Network{
		ID:       e.NetworkID,
		Name:     name,
		Names:    slices.Concat(e.Aliases, e.DNSNames),
		Aliases:  e.Aliases,
		Endpoint: e.EndpointID,
		Static:   e.IPAMConfig != nil && e.IPAMConfig.IPv4Address.IsValid(),
		MAC:      e.MacAddress.String(),
		HasIPv6:  e.GlobalIPv6Address.IsValid(),
		Options:  e.DriverOpts,

		HasGateway:      e.Gateway.IsValid(),
		GatewayPriority: e.GwPriority,
	}
	if e.IPAMConfig != nil {
		n.LinkLocal = e.IPAMConfig.LinkLocalIPs
	}
	if e.IPAddress.IsValid() {
		n.Addr = netip.PrefixFrom(e.IPAddress, e.IPPrefixLen)
	}
	for _, link := range e.Links {
		if n.Links == nil {
			n.Links = map[string]string{}
		}
		target, alias := splitLink(link)
		n.Links[alias] = target
	}
	return n
}

// splitLink reads the forms NAME, NAME:ALIAS and /NAME:/CLIENT/ALIAS.
func splitLink(link string) (target, alias string) {
	target, alias, ok := strings.Cut(strings.TrimPrefix(link, "/"), ":")
	if !ok {
		return target, target
	}
	return target, path.Base(alias)
}

// projectLabel names the Compose project of a container or network.
const projectLabel = "com.docker.compose.project"

// markNetworks sets Network.Internal and completes InProject, which inspecting a container does not report. A weft
// network's label does not count, because a custom name there usually means that other projects share it.
func markNetworks(ctx context.Context, api *engine, networks []Network, project string) error {
	if len(networks) < 2 {
		return nil
	}
	filters := make(client.Filters)
	for _, n := range networks {
		filters.Add("id", n.ID)
	}
	all, err := api.NetworkList(ctx, client.NetworkListOptions{Filters: filters})
	for _, w := range all.Items {
		if i := slices.IndexFunc(networks, func(n Network) bool { return n.ID == w.ID }); i >= 0 {
			networks[i].Internal = w.Internal
			if project != "" && w.Driver == "bridge" && w.Labels[projectLabel] == project {
				networks[i].InProject = true
			}
		}
	}
	return err
}
