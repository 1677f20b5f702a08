package diagnostics

import (
	"slices"

	"weft/api/doctor"
	"weft/dns"
	"weft/docker"
	"weft/internal/abridge"
)

// unpublishedPorts reports the ports that Docker silently leaves unpublished, because all networks of the container are
// internal. client is nil for a container without weft networks.
func unpublishedPorts(c docker.Container, client *dns.Client) []doctor.Result {
	if client == nil || !client.Internal || len(c.Requested) == 0 || len(c.Published) > 0 {
		return nil
	}

	var ports []string
	for _, p := range c.Requested {
		ports = append(ports, p.String())
	}
	return []doctor.Result{doctor.Bad("published",
		"Docker does not publish "+abridge.List(slices.Compact(ports), 5, " and ")+
			", because all of the container's networks are internal",
		"add a network that is not internal, which also gives it internet access from this host. If it must "+
			"stay internal, as for an exit node, publish the port on a proxy instead: "+
			"see docs/exit-node.md#published-ports-and-the-exit")}
}
