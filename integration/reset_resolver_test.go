package integration

import (
	"strings"
	"testing"

	"weft/internal/netlab"
)

func TestResetNamesLeftoverResolver(t *testing.T) {
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	sh(t, h, "mkdir -p /run/systemd/resolve")
	for _, tc := range []struct {
		direct, behindResolved string
		warns                  bool
	}{
		{"127.0.0.53", gatewayAddr, true},
		{gatewayAddr, "127.0.0.1", true},
		{"127.0.0.53", "127.0.0.1", false},
	} {
		do(t, h, "launch", "--no-port-mapping")
		sh(t, h, "echo nameserver "+tc.direct+" >/etc/resolv.conf")
		sh(t, h, "echo nameserver "+tc.behindResolved+" >/run/systemd/resolve/resolv.conf")
		out, err := outputOf(h, "weft reset")
		if warns := strings.Contains(out, "resolver still uses "+gatewayAddr); err != nil || warns != tc.warns {
			t.Errorf("%+v: weft reset: %v\n%s", tc, err, out)
		}
	}
}
