package attach

import (
	"net/netip"
	"strings"
	"testing"

	"weft/docker"
)

func TestIgnoredEndpointOptions(t *testing.T) {
	const mac, otherMAC = "02:00:00:00:00:01", "02:00:00:00:00:02"
	a := &attachment{Networks: []endpoint{{Network: "w", MAC: mac}}}
	bridge := docker.Network{ID: "b", HasGateway: true, LinkLocal: []netip.Addr{netip.MustParseAddr("169.254.9.9")}}
	for _, tc := range []struct {
		networks []docker.Network
		want     string
	}{
		{[]docker.Network{{ID: "w", MAC: mac}, bridge}, ""},
		{[]docker.Network{{ID: "w", Options: map[string]string{honoredDriverOptions[0]: "mesh0"}}}, ""},
		{[]docker.Network{{ID: "w", GatewayPriority: 1}}, ""},
		{[]docker.Network{{ID: "w", GatewayPriority: -1}, bridge}, ""},
		{[]docker.Network{{ID: "w", GatewayPriority: 1}, bridge}, "gw-priority 1 has"},
		{[]docker.Network{{ID: "w", LinkLocal: bridge.LinkLocal}}, "--link-local-ip 169.254.9.9 has"},
		{[]docker.Network{{ID: "w", MAC: otherMAC}}, "--mac-address " + otherMAC + " has"},
		{[]docker.Network{{ID: "w", Options: map[string]string{"mtu": "1300"}}}, `the driver option "mtu" has`},
	} {
		got := strings.Join(a.ignoredOptions(docker.Container{Networks: tc.networks}), "\n")
		if !strings.HasPrefix(got, tc.want) || (got == "") != (tc.want == "") || strings.Contains(got, "\n") {
			t.Errorf("%+v: got %q, want %q", tc.networks, got, tc.want)
		}
	}
}
