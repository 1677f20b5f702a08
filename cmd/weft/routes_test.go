package main

import (
	"net/netip"
	"strings"
	"testing"

	"weft/api/report"
)

func TestRouteHints(t *testing.T) {
	networks := []report.NetworkUsage{
		{Name: "weft", Subnet: netip.MustParsePrefix("10.32.0.0/24"), InUse: 1},
		{Name: "shop", Subnet: netip.MustParsePrefix("10.32.1.0/24"), InUse: 1},
	}
	phone := []report.Client{{Networks: []string{"shop"}}}
	const lan = "192.168.1.0/24"

	for name, tt := range map[string]struct {
		prefix, serves string
		clients        []report.Client
		want           string
	}{
		"a network is left out": {lan, "weft", phone, "the route " + lan + " does not serve shop; to select its networks, list them all with --network"},
		"all are served":        {lan, "weft shop", nil, ""},
		"one by its subnet":     {lan, "weft 10.32.1.0/24", nil, ""},
		"a client may use it":   {lan, "weft shop", phone, "an existing WireGuard client uses the route only if its AllowedIPs line includes " + lan},
		"an exit":               {"0.0.0.0/0", "weft shop", phone, ""},
	} {
		route := report.Route{Prefix: netip.MustParsePrefix(tt.prefix), Networks: strings.Fields(tt.serves)}
		if got := strings.Join(routeHints(route, networks, tt.clients), "\n"); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
