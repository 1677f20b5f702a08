package report

import (
	"fmt"
	"net/netip"
	"strings"
)

// States of a Route.
const (
	RouteAdvertised = "advertised" // this host is a gateway
	RouteAccepted   = "accepted"
	RouteDown       = "down"    // accepted or advertised, but its traffic is rejected
	RouteRefused    = "refused" // this host does not use it
)

// Route is a prefix outside the mesh that at least one host advertises.
type Route struct {
	Prefix   netip.Prefix `json:"Prefix"`
	State    string       `json:"State"`
	Gateway  string       `json:"Gateway,omitempty"` // the nickname or ID of the host that carries this host's traffic
	Gateways []string     `json:"Gateways"`          // likewise, of all that advertise it
	// Networks are the names or subnets of any of the gateways, with those inherited from wider routes.
	Networks []string `json:"Networks"`
	Reason   string   `json:"Reason,omitempty"` // why it is down or refused, or does not serve one of the networks
}

// String describes the route as `weft status` does.
func (r Route) String() string {
	text := fmt.Sprintf("%v %s", r.Prefix, r.State)
	if r.State == RouteAccepted {
		text += " via " + r.Gateway
	}
	text += onNetwork(strings.Join(r.Networks, ", "))
	if r.Reason != "" {
		text += ": " + r.Reason
	}
	return text
}

func (f *form) writeRoutes(rs []Route) {
	if len(rs) == 0 {
		return
	}
	f.WriteByte('\n')
	f.writeLine("Service", "routes")
	for _, r := range rs {
		f.writeLine("Route", "%s", r)
	}
}

// RenderRoutes formats the table that `weft status routes` prints.
func RenderRoutes(rs []Route) string {
	rows := [][]string{{"PREFIX", "STATE", "VIA", "GATEWAYS", "NETWORKS", "REASON"}}
	for _, r := range rs {
		rows = append(rows, []string{
			r.Prefix.String(), r.State, OneLine(r.Gateway),
			OneLine(strings.Join(r.Gateways, ",")), OneLine(strings.Join(r.Networks, ",")), r.Reason,
		})
	}
	return renderRows(rows)
}
