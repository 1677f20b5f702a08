package doctor

import (
	"cmp"
	"fmt"
	"time"

	"weft/api/report"
)

// Path is the result of pinging another host.
type Path struct {
	Host           string
	Argument       string // names the host in a command; empty: its peer ID
	Connection     report.Connection
	Sent, Answered int
	RTT            time.Duration
}

// ExaminePath evaluates a path as measured from one end.
func ExaminePath(path Path) Result {
	lost := path.Sent - path.Answered
	switch {
	case path.Answered == 0:
		return Bad("path", fmt.Sprintf("no ping replies from %s", path.Host), "weft status connections")
	case lost > path.Sent/20: // some networks lose a packet now and then
		return Bad("path", fmt.Sprintf("%d of %d pings to %s were lost", lost, path.Sent, path.Host),
			"weft ping "+cmp.Or(path.Argument, path.Connection.Peer)+"; then check the network between the hosts")
	}

	c := path.Connection
	route := "direct"
	// The endpoint of an indirect path describes it, as in "via host3".
	if c.Path != "direct" {
		route = c.Endpoint
	}
	return Good("path",
		fmt.Sprintf("to %s: %s, %.1f ms, MTU %d", path.Host, route, float64(path.RTT)/float64(time.Millisecond), c.MTU))
}
