package docker

import (
	"slices"
	"strconv"
	"strings"

	"github.com/moby/moby/api/types/network"
)

// disablesIPv6 reports whether a container's --sysctl options turn IPv6 off for an interface that weft adds.
func disablesIPv6(sysctls map[string]string) bool {
	for _, scope := range []string{"all", "default"} {
		if n, _ := strconv.Atoi(strings.TrimSpace(sysctls["net.ipv6.conf."+scope+".disable_ipv6"])); n != 0 {
			return true
		}
	}
	return false
}

// publishedIPv6 returns Container.PublishedIPv6.
func publishedIPv6(ports network.PortMap) (out []Port) {
	for port, bindings := range ports {
		for _, b := range bindings {
			number, err := strconv.ParseUint(b.HostPort, 10, 16)
			if err == nil && b.HostIP.Is6() && !b.HostIP.IsLoopback() {
				out = append(out, Port{uint16(number), string(port.Proto())})
			}
		}
	}
	slices.SortFunc(out, comparePorts)
	return slices.Compact(out)
}
