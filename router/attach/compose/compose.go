// Package compose recognizes Compose projects that are only partly converted to weft networks, for `weft doctor`.
// It only reads from Docker, and finds nothing if Docker does not answer.
package compose

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"weft/api/doctor"
	"weft/docker"
	"weft/internal/advice"
	"weft/internal/shell"
)

const (
	labelProject = "com.docker.compose.project"
	labelService = "com.docker.compose.service"
	labelHook    = "com.docker.compose.hook"
	// labelOneOff is "True" or "False" on Compose's containers. Unlike the first two, it is not on the images that
	// Compose builds, from which `docker run` would inherit it.
	labelOneOff = "com.docker.compose.oneoff"
)

// followGuide precedes the steps of a conversion.
const followGuide = "follow docs/containers.md#compose-across-hosts to "

// dockerTimeout limits the requests for one finding.
const dockerTimeout = 2 * time.Second

// BridgeHint says how to convert the bridge networks of a Compose container, which is given by name or ID. It returns
// "" for other containers, and for those that have no such network.
func BridgeHint(ctx context.Context, engine *docker.Client, container string) string {
	ctx, cancel := context.WithTimeout(ctx, dockerTimeout)
	defer cancel()

	c, _ := engine.Target(ctx, container)
	if c.Labels[labelOneOff] == "" {
		return ""
	}

	bridges, _ := engine.NetworkConfigs(ctx, "bridge")
	return bridgeHint(c, bridges)
}

// NetworkHint says how to convert a bridge that Compose has created, without knowing the project's files.
func NetworkHint(n docker.NetworkConfig) string {
	return followGuide + conversionStep(n, n.Project) + " in the project " + n.Project
}

// bridgeHint lists one conversion step for each bridge that the container is on. If they all belong to its own project,
// it adds how to apply the change.
func bridgeHint(c docker.Container, bridges []docker.NetworkConfig) string {
	project := c.Labels[labelProject]
	var steps, ownNetworks []string
	for _, n := range bridges {
		_, connected := c.Network(n.ID)
		// Docker's default bridge cannot be replaced.
		if !connected || n.Name == "bridge" {
			continue
		}

		steps = append(steps, conversionStep(n, project))
		if n.Project == project {
			ownNetworks = append(ownNetworks, n.Name)
		}
	}
	if len(steps) == 0 {
		return ""
	}

	slices.Sort(steps)
	slices.Sort(ownNetworks)
	hint := followGuide + strings.Join(steps, ", and to ")
	// With an external network, the order of the remaining steps depends on other projects.
	if len(ownNetworks) < len(steps) {
		return hint
	}
	return hint + "; then stop every project that uses such a network, run `docker network rm " +
		shell.Join(ownNetworks) + "`, and in each project " + advice.RecreateProject
}

// conversionStep is the step that turns a bridge, which a project uses, into a weft network.
func conversionStep(n docker.NetworkConfig, project string) string {
	const driver = "`driver: weft, ipam: {driver: weft}`"
	// n.Project is the project that has created the network, or empty if it was created by hand.
	switch n.Project {
	case project:
		return fmt.Sprintf("give the network %s %s", n.Name, driver)
	case "":
		create := "docker network create -d weft --ipam-driver weft "
		if n.Internal {
			create += "--internal "
		}
		return fmt.Sprintf("recreate the external network %s with `%s%s` and any --subnet that static IPs need "+
			"(that drops its other options, and opens any ports that it bound to one address)",
			n.Name, create, shell.Quote(n.Name))
	}
	return fmt.Sprintf("give the external network %s %s in the project %s", n.Name, driver, n.Project)
}

// LostName reports a container whose service name Compose has dropped on a network of the driver.
func LostName(ctx context.Context, engine *docker.Client, driver string, c docker.Container) []doctor.Result {
	networks, _ := engine.NetworkConfigs(ctx, driver)
	return lostName(c, networks)
}

// lostName finds the networks that Compose has replaced under a container, as Compose 5.5.1 does when `up` meets a new
// driver. It reconnects the container without the alias that is its service name.
func lostName(c docker.Container, networks []docker.NetworkConfig) []doctor.Result {
	if !IsReplica(c) {
		return nil
	}

	service := c.Labels[labelService]
	var lost []string
	for _, n := range networks {
		e, connected := c.Network(n.ID)
		replaced := n.Project == c.Labels[labelProject] && n.Created.After(c.Created)
		// A manual connection has no alias either, but `docker network connect` sends options, even if they are empty.
		byCompose := connected && e.Options == nil
		if replaced && byCompose && !slices.Contains(e.Aliases, service) {
			lost = append(lost, n.Name)
		}
	}
	if len(lost) == 0 {
		return nil
	}

	slices.Sort(lost)
	return []doctor.Result{{
		Check: "names",
		Text: fmt.Sprintf("its service name %s does not resolve to it on %s, because Compose replaced the network "+
			"without recreating the container", service, strings.Join(lost, " and ")),
		Try: advice.RecreateProject,
	}}
}

// IsReplica reports whether `docker compose up` has created a container for a service.
func IsReplica(c docker.Container) bool {
	return strings.EqualFold(c.Labels[labelOneOff], "false") && c.Labels[labelHook] == ""
}
