// Package linkname holds the names by which package host and its layers recognize interfaces.
package linkname

import "strings"

// The names of weft's bridge and tunnel interface, and their common prefix.
const (
	Bridge = "weft"
	Tunnel = "weftwg"
	Prefix = "weft"
)

// The two ends of a container's veth pair.
const (
	Container  = "ethwe" // the interface inside the container
	VethPrefix = "vwe"   // starts the name of the host's end
)

// IsOwn reports whether a name is that of one of weft's interfaces on the host.
func IsOwn(name string) bool {
	return strings.HasPrefix(name, Prefix) || strings.HasPrefix(name, VethPrefix)
}

// IsDockerBridge reports whether a name is one that Docker gives to a bridge: that of its two default ones, or "br-"
// and the first 12 digits of a network's ID.
func IsDockerBridge(name string) bool {
	id, ok := strings.CutPrefix(name, "br-")
	userDefined := ok && len(id) == 12 && strings.Trim(id, "0123456789abcdef") == ""
	return name == "docker0" || name == "docker_gwbridge" || userDefined
}
