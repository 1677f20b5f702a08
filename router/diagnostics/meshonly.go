package diagnostics

import (
	"weft/api/doctor"
	"weft/internal/abridge"
)

// meshOnlyPorts reports the published ports of a container that -p cannot reach. weft does not forward them,
// because listening on the mesh address is how a server stays behind its access rules.
func meshOnlyPorts(c doctor.Container, ports []string) []doctor.Result {
	if len(ports) == 0 {
		return nil
	}

	text := "-p does not reach TCP " + abridge.List(ports, 5, " and ") +
		", because the server listens only on its mesh address"
	try := "configure the server to listen on 0.0.0.0 (for Next.js, set HOSTNAME=0.0.0.0), " +
		"or remove -p if the port is only for the mesh"
	if c.Guarded {
		try += "; note that listening on 0.0.0.0 exposes the port outside the container's access rules"
	}
	return []doctor.Result{doctor.Bad("published", text, try)}
}
