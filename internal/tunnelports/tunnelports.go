// Package tunnelports has the ports that weft uses inside its tunnels. They are the same on every host.
package tunnelports

import "fmt"

const (
	// Relay is the port of the relay.
	Relay = 6798
	// Multicast is the port for multicast forwarding.
	Multicast = 6799
)

// Conflict says what a host loses if its WireGuard port is one of these, or returns "". Such a port is not refused,
// because hosts that need neither feature already run with it.
func Conflict(port int) string {
	lost, conflicts := map[int]string{Relay: "use relays", Multicast: "forward multicast"}[port]
	if !conflicts {
		return ""
	}
	return fmt.Sprintf("%d is needed inside the tunnels, so this host cannot %s: choose another port", port, lost)
}
