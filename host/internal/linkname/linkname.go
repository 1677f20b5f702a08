// Package linkname holds the names by which package host and its layers recognize interfaces.
package linkname

import "strings"

// The names of weft's bridge and tunnel interface, and their common prefix.
const (
	Bridge = "weft"
	Tunnel = "weftwg"
	Prefix = "weft"
)

// IsDockerBridge reports whether a name is one that Docker gives, with 12 digits of the network's
// ID.
func IsDockerBridge(name string) bool {
	id, ok := strings.CutPrefix(name, "br-")
	userDefined := ok && len(id) == 12 && strings.Trim(id, "0123456789abcdef") == ""
	return name == "docker0" || name == "docker_gwbridge" ||
		userDefined
}
