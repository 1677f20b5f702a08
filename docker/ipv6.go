package docker

import (
	"strconv"
	"strings"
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
