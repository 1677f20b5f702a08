package doctor

import (
	"cmp"
	"fmt"
	"time"

	"weft/router/report"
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
func ExaminePath(p Path) Result {
	lost := p.Sent - p.Answered
	switch {
	case p.Answered == 0:
		return bad("path", fmt.Sprintf("no ping replies from %s", p.Host), "weft status connections")
	case lost > p.Sent/20: // some networks lose a packet now and then
		return bad("path", fmt.Sprintf("%d of %d pings to %s were lost", lost, p.Sent, p.Host),
			"weft ping "+cmp.Or(p.Argument, p.Connection.Peer)+"; then check the network between the hosts")
	}
	c := p.Connection
	route := "direct"
	if c.Path != "direct" {
		route = c.Endpoint
	}
	return good("path",
		fmt.Sprintf("to %s: %s, %.1f ms, MTU %d", p.Host, route, float64(p.RTT)/float64(time.Millisecond), c.MTU))
}
