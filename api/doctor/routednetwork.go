package doctor

import (
	"fmt"
	"net/netip"

	"weft/internal/advice"
)

// RoutedNetwork is a Docker network whose subnet overlaps a route that weft has given a container. Docker refuses to
// add an interface in such a subnet, and at a start it adds a container's interfaces in no fixed order.
type RoutedNetwork struct {
	Name          string
	Subnet, Route netip.Prefix
	Joined        bool // the container is on the network
}

// checkRoutedNetworks reports the networks that overlap the container's routes. That is a problem only if it is on one.
func (c Container) checkRoutedNetworks() (out []Result) {
	for _, n := range c.Routed {
		cause := fmt.Sprintf("the network %s, because its subnet %v overlaps the route to %v",
			n.Name, n.Subnet, n.Route)
		remedy := fmt.Sprintf("advertise narrower prefixes that leave out %v, or recreate %s with a subnet outside %v",
			n.Subnet, n.Name, n.Route) + advice.KeepOptions + advice.ContainerLoss
		if n.Joined {
			out = append(out, Bad("route", fmt.Sprintf("Docker may fail to start %s on %s", c.Name, cause), remedy))
		} else {
			out = append(out, Good("route", fmt.Sprintf("%s cannot join %s; if it must, %s", c.Name, cause, remedy)))
		}
	}
	return out
}
