package dockersetup

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"weft/api/doctor"
	"weft/docker"
	"weft/internal/abridge"
)

// ExplainPorts tells `weft doctor` how docker_gwbridge affects the published ports of a container with this name. The
// result is empty for a container without any, and if Docker does not answer, which another check reports.
func (nw *Network) ExplainPorts(ctx context.Context, container string) []doctor.Result {
	ctx, cancel := context.WithTimeout(ctx, explainTimeout)
	defer cancel()
	results, err := nw.gateway.explainPorts(ctx, container)
	if err != nil {
		nw.opts.Log.Debug("cannot inspect docker_gwbridge", "err", err)
	}
	return results
}

// explainTimeout bounds ExplainPorts.
const explainTimeout = 5 * time.Second

// explainPorts returns two notes for a container with published ports: the address to which Docker forwards them, and a
// binding that the bridge has kept from earlier defaults, if that affects them.
func (g *gateway) explainPorts(ctx context.Context, container string) ([]doctor.Result, error) {
	bridge, err := g.docker.GatewayBridge(ctx)
	if err != nil || len(bridge.Members) == 0 {
		return nil, err
	}

	users, err := g.docker.GatewayUsers(ctx, bridge, driverName)
	i := slices.IndexFunc(users, func(u docker.GatewayUser) bool { return u.Name == container })
	if i < 0 || len(users[i].Published) == 0 {
		return nil, err
	}
	results := []doctor.Result{explainBridgeAddress(users[i])}

	// The second note needs Docker's defaults. If they cannot be read, the first is still returned.
	unlock, err := g.lock.Lock(ctx, "")
	if err != nil {
		return results, err
	}
	defer unlock()

	defaults, err := g.defaultsLocked(ctx)
	if err != nil {
		return results, err
	}
	return append(results, explainOldBinding(users[i], bridge.Options, defaults)...), nil
}

// explainBridgeAddress names the address to which Docker forwards a container's published ports.
func explainBridgeAddress(u docker.GatewayUser) doctor.Result {
	return doctor.Result{
		Check: "published",
		OK:    true,
		Text: fmt.Sprintf("Docker forwards its published ports (%s) to %v, its address on docker_gwbridge, which "+
			"`docker inspect` does not show. A DOCKER-USER rule for them, such as one of ufw-docker, must name that "+
			"address instead of the mesh address. It can change when the container restarts",
			listPorts(u.Published), u.Addr),
	}
}

// recreateBridgeHint is the hint that lets Docker's current defaults widen the bridge's binding. weft never does that
// itself, because the ports may be closed on purpose.
const recreateBridgeHint = "to apply the current default to all containers on that bridge, " +
	"which removes those run with --rm and resets the bridge's other settings: " +
	`ids=$(docker network inspect -f '{{range $id, $_ := .Containers}}{{$id}} {{end}}' docker_gwbridge) && ` +
	"docker stop $ids && docker network rm docker_gwbridge && docker start $ids"

// explainOldBinding explains a binding of the bridge that is no longer Docker's default, if it affects the container. A
// notice reports a binding that violates the default.
func explainOldBinding(u docker.GatewayUser, options, defaults map[string]string) []doctor.Result {
	binding, _ := netip.ParseAddr(options[optionBinding]) // invalid: all addresses
	restricts := binding.IsValid() && !binding.IsUnspecified() && len(u.Defaulted) > 0
	isCurrent := options[optionBinding] == defaults[optionBinding]
	if !restricts || isCurrent || slices.Contains(outdatedOptions(options, defaults), optionBinding) {
		return nil
	}

	return []doctor.Result{{
		Check: "published",
		OK:    true,
		Text: fmt.Sprintf("its ports are published only on %s: docker_gwbridge keeps the host_binding_ipv4=%v with "+
			"which it was created, although daemon.json no longer has that setting. An address in -p overrides it, as "+
			"in -p 0.0.0.0:8080:80", listPorts(u.Defaulted), binding),
		Try: recreateBridgeHint,
	}}
}

func listPorts(ports []string) string { return abridge.List(ports, maxPorts, " and ") }
