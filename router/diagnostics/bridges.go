package diagnostics

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"weft/api/doctor"
	"weft/api/report"
	"weft/docker"
	"weft/internal/abridge"
	"weft/internal/shell"
	"weft/router/attach"
	"weft/router/attach/compose"
)

// maxReconnected limits the containers that the command for replacing a bridge names.
const maxReconnected = 8

// namesakeBridges reports the Docker bridge networks of a container that have the same name as a weft network on
// another host. The user probably believes that they are one network. If Docker does not answer, the result is empty.
//
// nameOrID is as the user typed it, and examined is the local container that it has resolved to, if any. A local
// container of that name is checked even if the name resolves to another host's.
func (s *Service) namesakeBridges(
	ctx context.Context, nameOrID string, examined *doctor.Container,
) (out []doctor.Result) {
	if examined != nil {
		// A sidecar has the networks of its Owner, the container whose network namespace it shares.
		nameOrID = cmp.Or(examined.Owner, examined.Name)
	}

	ctx, cancel := context.WithTimeout(ctx, dockerTimeout)
	defer cancel()
	bridges, _ := s.opts.Docker.NetworkConfigs(ctx, "bridge")
	hosts := hostsByNetwork(s.opts.Report())
	bridges = slices.DeleteFunc(bridges, func(n docker.NetworkConfig) bool { return len(hosts[n.Name]) == 0 })
	if len(bridges) == 0 {
		return nil
	}

	// Find the container by its name, or by its ID if it is known to be a local one.
	inventory, _ := s.opts.Docker.Inventory(ctx)
	index := slices.IndexFunc(inventory.Containers, func(c docker.ListedContainer) bool { return c.Name == nameOrID })
	if index < 0 && examined != nil {
		index = slices.IndexFunc(inventory.Containers, func(c docker.ListedContainer) bool {
			return strings.HasPrefix(c.ID, nameOrID)
		})
	}
	if index < 0 {
		return nil
	}
	container := inventory.Containers[index]

	for _, n := range bridges {
		if !isOn(container, n.Name) {
			continue
		}

		bridge := doctor.NamesakeBridge{
			Container: container.Name,
			OnMesh:    examined != nil && examined.Problem == "",
			Network:   n.Name,
			Internal:  n.Internal,
			Hosts:     hosts[n.Name],
			Members:   s.containersOn(ctx, inventory, n.Name),
		}

		result := bridge.Result()
		// result.Try is one command that moves all Members to a new network. Another host that has asked for this
		// result would cut it off at maxTextBytes. Without Members, Result describes the steps instead.
		if len(result.Try) > maxTextBytes {
			bridge.Members = nil
			result = bridge.Result()
		}
		// A Compose project needs different advice altogether, because Compose 2 refuses a network that was created
		// manually, without its labels.
		if n.Project != "" {
			result.Try = cmp.Or(compose.BridgeHint(ctx, s.opts.Docker, bridge.Container), compose.NetworkHint(n))
		}
		out = append(out, result)
	}
	return out
}

// unconvertedBridges reports the Docker bridge networks that have a running container and the name of a weft network on
// another host. The results are neither problems nor notes, because such a bridge may be a separate copy of a project.
func (s *Service) unconvertedBridges(ctx context.Context, rep report.Report) []doctor.Result {
	hosts := hostsByNetwork(rep)
	if len(hosts) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, dockerTimeout)
	defer cancel()
	// Another check reports it if Docker does not answer.
	inventory, _ := s.opts.Docker.Inventory(ctx)
	return bridgesNamedAs(hosts, inventory)
}

// bridgesNamedAs returns the results of unconvertedBridges. hosts is the result of hostsByNetwork.
func bridgesNamedAs(hosts map[string][]string, inventory docker.Inventory) (out []doctor.Result) {
	for _, n := range inventory.Networks {
		i := slices.IndexFunc(inventory.Containers, func(c docker.ListedContainer) bool {
			return c.Running && isOn(c, n.Name)
		})
		if n.Driver != "bridge" || len(hosts[n.Name]) == 0 || i < 0 {
			continue
		}

		out = append(out, doctor.Warning("bridges",
			fmt.Sprintf("%s is a Docker bridge here, so it is not connected to the weft network of that name "+
				"on %s", n.Name, abridge.List(hosts[n.Name], 5, " and ")),
			"if they should be one network, this shows how to convert it: weft doctor "+
				shell.Quote(inventory.Containers[i].Name)))
	}
	return out
}

// hostsByNetwork returns the other members that have each weft network. The default network has a check of its own.
func hostsByNetwork(rep report.Report) map[string][]string {
	hosts := map[string][]string{}
	for _, p := range rep.Router.Members() {
		for _, n := range p.Networks {
			if !p.Self && n.Name != attach.Driver {
				hosts[n.Name] = append(hosts[n.Name], p.Argument())
			}
		}
	}
	return hosts
}

func isOn(c docker.ListedContainer, network string) bool {
	return slices.ContainsFunc(c.Endpoints, func(e docker.Endpoint) bool { return e.Network == network })
}

// containersOn returns all containers on a network, or none if there are too many or Docker does not answer.
func (s *Service) containersOn(
	ctx context.Context, inventory docker.Inventory, network string,
) (all []doctor.Reconnect) {
	for _, c := range inventory.Containers {
		if !isOn(c, network) {
			continue
		}

		e, err := s.opts.Docker.Endpoint(ctx, c.ID, network)
		if err != nil || len(all) == maxReconnected {
			return nil
		}
		all = append(all, doctor.Reconnect{Network: network, Container: c.Name, Aliases: e.Aliases})
	}
	return all
}
