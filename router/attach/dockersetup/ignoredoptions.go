package dockersetup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"weft/api/report"
	"weft/docker"
	"weft/internal/abridge"
	"weft/internal/advice"
)

const (
	bridgeOptionPrefix = "com.docker.network.bridge." // the prefix of most options of Docker's bridge driver
	gatewayModePrefix  = bridgeOptionPrefix + "gateway_mode_"
	hostIPv4           = "com.docker.network.host_ipv4"
	// maxIgnored limits the options in one notice.
	maxIgnored = 16
)

// otherBridgeOptions are the options of the bridge driver that lack its prefix, except the MTU, which weft applies.
var otherBridgeOptions = []string{
	"com.docker.network.container_iface_prefix",
	hostIPv4,
	"com.docker.network.host_ipv6",
}

// noOpValues are the values that ask for what a weft network does anyway, by the option's name without
// bridgeOptionPrefix.
var noOpValues = map[string]string{
	"enable_icc":           "true",
	"enable_ip_masquerade": "true",
	"gateway_mode_ipv4":    "nat",
	"gateway_mode_ipv6":    "nat",
	"host_binding_ipv4":    "0.0.0.0",
	"inhibit_ipv4":         "false",
}

// checkOptions reports the bridge options on weft networks. The driver accepts those options, because Compose files
// that were written for a bridge have them.
func (nw *Network) checkOptions(ctx context.Context) error {
	all, err := nw.opts.Docker.NetworkConfigs(ctx, driverName)
	if err == nil {
		nw.reportOptions(all)
	}
	return err
}

// reportOptions updates the notices about options that need action, and logs the others once for each network.
func (nw *Network) reportOptions(all []docker.NetworkConfig) {
	slices.SortFunc(all, func(a, b docker.NetworkConfig) int { return strings.Compare(a.Name, b.Name) })

	var notices []report.Notice
	seen := map[string]bool{}
	for _, n := range all {
		serious, harmless := ignoredOptions(n)
		if len(serious) > 0 {
			notices = append(notices, optionNotice(n, serious))
		}
		if len(harmless) > 0 && !nw.loggedNetworks[n.ID] {
			nw.opts.Log.Info("bridge options have no effect on a weft network", "network", n.Name, "options", harmless)
		}
		seen[n.ID] = true
	}

	nw.loggedNetworks = seen
	nw.optionNotices.Store(&notices)
}

// ignoredOptions returns a network's bridge options that have no effect. On a bridge, the serious ones change who can
// connect, or from which address.
func ignoredOptions(n docker.NetworkConfig) (serious, harmless []string) {
	for _, name := range slices.Sorted(maps.Keys(n.Options)) {
		short, hasPrefix := strings.CutPrefix(name, bridgeOptionPrefix)
		isBridgeOption := hasPrefix || slices.Contains(otherBridgeOptions, name)
		switch {
		case !isBridgeOption, strings.EqualFold(n.Options[name], noOpValues[short]):
		case strings.HasPrefix(name, gatewayModePrefix), name == hostIPv4:
			serious = append(serious, fmt.Sprintf("%.80q", name))
		default:
			harmless = append(harmless, name)
		}
	}
	return serious, harmless
}

// optionNotice describes a network's serious options.
func optionNotice(n docker.NetworkConfig, serious []string) report.Notice {
	notice := report.Notice{
		Code: report.NoticeBridgeOption,
		Message: "these bridge options have no effect on the weft network " + n.Name + ": " +
			abridge.List(serious, maxIgnored, " and "),
		Hint: "recreate the network without them",
	}

	// The user may rely on a gateway mode to keep published ports closed, so that needs a warning.
	isGatewayMode := func(name string) bool { return strings.Contains(name, gatewayModePrefix) }
	if !n.Internal && slices.ContainsFunc(serious, isGatewayMode) {
		notice.Message += "; published ports are open on the host's addresses, whatever the gateway mode"
		notice.Hint += ", and remove each -p that must stay closed, or give it an address such as 127.0.0.1" +
			advice.KeepOptions + advice.ContainerLoss
	} else {
		notice.Hint += advice.ReplaceNetwork
	}
	return notice
}
