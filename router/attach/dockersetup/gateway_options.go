package dockersetup

import (
	"cmp"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"weft/api/report"
	"weft/docker"
	"weft/internal/abridge"
	"weft/internal/advice"
)

// The options of Docker's bridge driver that restrict or redirect a container's traffic with the outside.
const (
	optionBinding     = "com.docker.network.bridge.host_binding_ipv4"
	optionMasquerade  = "com.docker.network.bridge.enable_ip_masquerade"
	optionGatewayMode = "com.docker.network.bridge.gateway_mode_ipv4"
	optionSource      = "com.docker.network.host_ipv4"
	optionMTU         = "com.docker.network.driver.mtu"
)

// outdatedOptions returns the names of the defaults that a bridge with these options violates. A bridge that is
// stricter than the defaults was made so on purpose.
func outdatedOptions(options, defaults map[string]string) (names []string) {
	isOff := func(value string) bool {
		on, err := strconv.ParseBool(value)
		return err == nil && !on
	}
	mtu := func(value string) int {
		n, _ := strconv.Atoi(value) // Docker rejects anything but a number
		return cmp.Or(n, 1500)
	}

	binding, _ := netip.ParseAddr(options[optionBinding]) // invalid: all addresses
	for _, name := range []string{optionBinding, optionMasquerade, optionGatewayMode, optionSource, optionMTU} {
		actual, want := options[name], defaults[name]
		differs := want != "" && actual != want

		var violated bool
		switch name {
		case optionBinding:
			// A default of all addresses restricts nothing, and loopback is stricter than any other address.
			violated = differs && want != "0.0.0.0" && !binding.IsLoopback()
		case optionMasquerade:
			violated = isOff(want) && !isOff(actual)
		case optionGatewayMode:
			// Of the gateway modes, only routed counts, because it opens no port on the host's addresses.
			violated = differs && want == "routed"
		case optionSource:
			violated = differs
		case optionMTU:
			violated = differs && mtu(actual) > mtu(want)
		}
		if violated {
			names = append(names, name)
		}
	}
	return names
}

// maxPorts limits the ports that a notice lists.
const maxPorts = 20

// restartMembersHint is the hint that has prepare replace the bridge.
const restartMembersHint = "stop all its containers together, which removes those run with --rm, " +
	"and start them again: " +
	`ids=$(docker network inspect -f '{{range $id, $_ := .Containers}}{{$id}} {{end}}' docker_gwbridge) && ` +
	"docker stop $ids && docker start $ids"

// gatewayNotices describes an outdated bridge, if that affects any of its users.
func gatewayNotices(
	bridge docker.GatewayBridge, defaults map[string]string, users []docker.GatewayUser,
) []report.Notice {
	// Defaulted has the ports that were published without an address, and so follow the bridge's binding.
	var ports, settings []string
	for _, u := range users {
		for _, p := range u.Defaulted {
			ports = append(ports, p+" of "+u.Name)
		}
	}

	// An outdated binding matters only if there are such ports. The other options affect every container.
	outdated := outdatedOptions(bridge.Options, defaults)
	for _, name := range outdated {
		if name != optionBinding || len(ports) > 0 {
			settings = append(settings, name+"="+defaults[name])
		}
	}
	if len(users) == 0 || len(settings) == 0 {
		return nil
	}

	n := report.Notice{
		Code: report.NoticeBridgeDefaults,
		Message: "docker_gwbridge, which connects containers on weft networks to the outside, lacks Docker's default " +
			strings.Join(settings, " and "),
		Hint: restartMembersHint,
	}

	exposes := slices.Contains(outdated, optionBinding) || slices.Contains(outdated, optionGatewayMode)
	if exposes && len(ports) > 0 {
		n.Message += ", so these published ports are open: " + abridge.List(ports, maxPorts, ", and ")
	}

	// Swarm's own sandbox stays on the bridge even when all containers have stopped.
	if slices.Contains(bridge.Members, "ingress-sbox") {
		n.Hint = "Swarm's ingress network keeps weft from replacing that bridge, so recreate the containers with an " +
			"address in each published port, as in -p 127.0.0.1:8080:80" + advice.ContainerLoss
	}
	return []report.Notice{n}
}
