package dockersetup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"weft/docker"
	"weft/router/internal/abridge"
	"weft/router/report"
)

const (
	bridgeOption = "com.docker.network.bridge." // the prefix of most options of Docker's bridge driver
	// maxIgnored limits the options in one notice.
	maxIgnored = 16
)

// otherBridgeOptions are the options of the bridge driver that lack its prefix, except the MTU, which weft applies.
var otherBridgeOptions = []string{
	"com.docker.network.container_iface_prefix",
	"com.docker.network.host_ipv4",
	"com.docker.network.host_ipv6",
}

// bridgeDefaults are the values that ask for what a weft network does anyway, by the rest of the option's name.
var bridgeDefaults = map[string]string{
	"enable_icc":           "true",
	"enable_ip_masquerade": "true",
	"gateway_mode_ipv4":    "nat",
	"gateway_mode_ipv6":    "nat",
	"host_binding_ipv4":    "0.0.0.0",
	"inhibit_ipv4":         "false",
}

// checkOptions updates the notices about bridge options on weft networks. The driver accepts those options, because
// Compose files that were written for a bridge have them.
func (nw *Network) checkOptions(ctx context.Context) error {
	all, err := nw.o.Docker.NetworkConfigs(ctx, driverName)
	if err != nil {
		return err
	}
	slices.SortFunc(all, func(a, b docker.NetworkConfig) int { return strings.Compare(a.Name, b.Name) })
	var notices []report.Notice
	for _, n := range all {
		notices = append(notices, optionNotices(n)...)
	}
	nw.ignored.Store(&notices)
	return nil
}

// optionNotices returns one notice if a network has bridge options without an effect.
func optionNotices(n docker.NetworkConfig) []report.Notice {
	var ignored []string
	opensPorts := false
	for _, name := range slices.Sorted(maps.Keys(n.Options)) {
		short, hasPrefix := strings.CutPrefix(name, bridgeOption)
		isBridgeOption := hasPrefix || slices.Contains(otherBridgeOptions, name)
		if !isBridgeOption || strings.EqualFold(n.Options[name], bridgeDefaults[short]) {
			continue
		}
		ignored = append(ignored, fmt.Sprintf("%.80q", name))
		opensPorts = opensPorts || (strings.HasPrefix(short, "gateway_mode_") && !n.Internal)
	}
	if len(ignored) == 0 {
		return nil
	}
	notice := report.Notice{
		Code: report.NoticeBridgeOption,
		Message: "these bridge options have no effect on the weft network " + n.Name + ": " +
			abridge.List(ignored, maxIgnored, " and "),
		Hint: "recreate the network without them",
	}
	if opensPorts {
		notice.Message += "; published ports are open on the host's addresses, whatever the gateway mode"
		notice.Hint += ", and remove each -p that must stay closed, or give it an address such as 127.0.0.1"
	}
	return []report.Notice{notice}
}
