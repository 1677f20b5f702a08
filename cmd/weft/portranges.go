package main

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// maxPortRange is the maximum number of ports in a range. Each port has its own socket and firewall rules.
const maxPortRange = 256

// publishedPorts matches [ADDRESS:]PORTS[:NAME:PORTS][/PROTOCOL]. Its groups keep their separators.
var publishedPorts = regexp.MustCompile(`^([0-9.]+:|\[.+\]:)?([0-9-]+)(?:(:[^:]+:)([0-9-]+))?(/[^:]*)?$`)

// expandPortRanges replaces each value of --publish that has a port range with one value per port, which routers of all
// releases accept. The other values are left for the router to validate.
func expandPortRanges(values []string) (expanded []string, err error) {
	for _, value := range values {
		fields := publishedPorts.FindStringSubmatch(value)
		if fields == nil {
			expanded = append(expanded, value)
			continue
		}
		address, hostRange, name, backendRange, protocol := fields[1], fields[2], fields[3], fields[4], fields[5]
		if !strings.Contains(hostRange+backendRange, "-") {
			expanded = append(expanded, value)
			continue
		}

		hostPorts, err := parsePortRange(hostRange)
		backendPorts := make([]string, len(hostPorts)) // weft hide takes no backend, so these stay empty
		if err == nil && name != "" {
			backendPorts, err = parsePortRange(backendRange)
		}
		if err != nil {
			return nil, fmt.Errorf("--publish %s: %w", value, err)
		}
		if len(hostPorts) != len(backendPorts) {
			return nil, fmt.Errorf("--publish %s: the port ranges must have the same length, not %d and %d",
				value, len(hostPorts), len(backendPorts))
		}

		// The address, the name and the protocol still have their separators.
		for i, port := range hostPorts {
			expanded = append(expanded, address+port+name+backendPorts[i]+protocol)
		}
	}
	return expanded, nil
}

// parsePortRange returns the ports of PORT or FIRST-LAST.
func parsePortRange(text string) (ports []string, err error) {
	from, to, isRange := strings.Cut(text, "-")
	if !isRange {
		to = from
	}
	first, firstErr := strconv.ParseUint(from, 10, 16)
	last, lastErr := strconv.ParseUint(to, 10, 16)
	switch {
	case firstErr != nil || lastErr != nil || first == 0 || last < first:
		return nil, fmt.Errorf("%s is not an ascending range of ports from 1 to 65535", text)
	case last-first >= maxPortRange:
		return nil, fmt.Errorf("%s has more than %d ports", text, maxPortRange)
	}

	for port := first; port <= last; port++ {
		ports = append(ports, strconv.FormatUint(port, 10))
	}
	return ports, nil
}
