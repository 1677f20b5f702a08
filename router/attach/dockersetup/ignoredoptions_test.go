package dockersetup

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"weft/docker"
)

func TestOptionNotices(t *testing.T) {
	const open = "published ports are open"
	for _, tt := range []struct {
		option, value   string
		internal        bool
		named, saysOpen bool
		logged          bool
	}{
		{option: "host_ipv4", value: "192.0.2.1", named: true},
		{option: "bridge.name", value: "br0", logged: true},
		{option: "bridge.trusted_host_interfaces", value: "eth0", logged: true},
		{option: "bridge.gateway_mode_ipv4", value: "routed", named: true, saysOpen: true},
		{option: "bridge.gateway_mode_ipv6", value: "routed", named: true, saysOpen: true},
		{option: "bridge.gateway_mode_ipv4", value: "isolated", internal: true, named: true},
		{option: "bridge.gateway_mode_ipv4", value: "nat"},
		{option: "bridge.enable_icc", value: "True"},
		{option: "driver.mtu", value: "1300"},
		{option: "enable_ipv4", value: "true"},
	} {
		n := docker.NetworkConfig{Options: map[string]string{"com.docker.network." + tt.option: tt.value}}
		n.Name, n.Internal = "shop", tt.internal
		var log strings.Builder
		nw := NewNetwork(NetworkOptions{Log: slog.New(slog.NewTextHandler(&log, nil))})

		nw.reportOptions([]docker.NetworkConfig{n})
		nw.reportOptions([]docker.NetworkConfig{n})
		if times := strings.Count(log.String(), tt.option); times > 1 || (times == 1) != tt.logged {
			t.Errorf("%+v: the log has %q", tt, &log)
		}
		got := fmt.Sprint(*nw.optionNotices.Load())
		if strings.Contains(got, tt.option) != tt.named || strings.Contains(got, open) != tt.saysOpen {
			t.Errorf("%+v: got %s", tt, got)
		}
	}
}
