package attach

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"weft/docker"
	"weft/router/report"
)

// honoredDriverOptions are the values of --driver-opt that the driver applies.
var honoredDriverOptions = []string{"com.docker.network.endpoint.ifname", "com.docker.network.endpoint.sysctls"}

// maxIgnoredOptions limits the warnings about one container's endpoints.
const maxIgnoredOptions = 8

// ignoredOptions describes the options of a container's endpoints on weft networks that have no effect. Docker does not
// pass most of them to the driver, which therefore cannot refuse them.
func (a *attachment) ignoredOptions(c docker.Container) (out []string) {
	var mesh, gateways []docker.Network
	for _, n := range c.Networks {
		if slices.ContainsFunc(a.Networks, func(e endpoint) bool { return e.Network == n.ID }) {
			mesh = append(mesh, n)
		} else if n.HasGateway {
			gateways = append(gateways, n)
		}
	}
	for _, n := range mesh {
		ignore := func(option, reason string) {
			out = append(out, fmt.Sprintf("%s has no effect on network %s, because %s", option, n.Name, reason))
		}
		for _, addr := range n.LinkLocal {
			ignore("--link-local-ip "+addr.String(), "the mesh carries only the addresses that weft assigns")
		}
		outranks := !slices.ContainsFunc(gateways, func(g docker.Network) bool {
			return g.GatewayPriority >= n.GatewayPriority
		})
		if len(gateways) > 0 && outranks && !n.Internal {
			ignore(fmt.Sprintf("gw-priority %d", n.GatewayPriority),
				"weft networks have no gateway, so the default route uses another network")
		}
		if mac := a.wantedMAC(); n.MAC != "" && mac != "" && n.MAC != mac {
			ignore("--mac-address "+n.MAC, "one interface, with the address "+mac+", serves all weft networks")
		}
		for _, name := range slices.Sorted(maps.Keys(n.Options)) {
			if !slices.Contains(honoredDriverOptions, name) {
				ignore(fmt.Sprintf("the driver option %.80q", name), "weft does not support it for an endpoint")
			}
		}
	}
	if len(out) > maxIgnoredOptions {
		out = append(out[:maxIgnoredOptions], fmt.Sprintf("%d more options have no effect", len(out)-maxIgnoredOptions))
	}
	return out
}

func (a *attachment) optionNotices() (out []report.Notice) {
	for _, text := range a.Docker.IgnoredOptions {
		out = append(out, report.Notice{
			Code:    report.NoticeOptionIgnored,
			Message: "container " + cmp.Or(a.Name, shortKey(a.Key)) + ": " + text,
			Hint:    "recreate the container without that option: see docs/containers.md#interface-options",
		})
	}
	return out
}
