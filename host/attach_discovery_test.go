package host

import (
	"strings"
	"testing"
)

func TestDiscoveryFollowsDefaultRouteOnLAN(t *testing.T) {
	for _, kind := range []string{"macvlan", "ipvlan"} {
		t.Run(kind, func(t *testing.T) {
			h := newTestHost(t)
			h.apply()
			a := h.container("a", "10.32.0.1/12")
			a.sh("ip link add nic up type veth peer name other; ip link set other up")
			if out, err := a.try("ip", "link", "add", "lan", "up", "link", "nic", "type", kind); err != nil {
				t.Skipf("the kernel has no %s: %s", kind, out)
			}

			p := h.port(a, "a", "10.32.0.1/12")
			for _, step := range []struct {
				command    string
				enabled    bool
				mdns, ssdp string
			}{
				{"ip addr add 192.168.1.5/24 dev lan", true, "ethwe", "ethwe"},
				{"ip route add default via 192.168.1.1 metric 5", false, "ethwe", "ethwe"},
				{"true", true, "lan", "lan"},
				{"ip route add default dev other", true, "ethwe", "ethwe"},
				{"ip route replace unreachable default", true, "ethwe", "ethwe"},
				{"ip route del unreachable default", true, "lan", "lan"},
				{"ip route add 224.0.0.251 dev ethwe", true, "ethwe", "lan"},
				{"ip link del lan", true, "ethwe", "ethwe"},
			} {
				a.sh(step.command)
				p.LANDiscovery = step.enabled
				var err error
				h.in(func() { _, err = h.h.Attach(p) })
				if err != nil {
					t.Fatalf("after %s: %v", step.command, err)
				}
				for group, want := range map[string]string{"224.0.0.251": step.mdns, "239.255.255.250": step.ssdp, "224.2.2.3": "ethwe"} {
					if got := a.run("ip", "route", "get", group); !strings.Contains(got, "dev "+want) {
						t.Errorf("after %s: got %s, want %s", step.command, got, want)
					}
				}
			}
		})
	}
}

func TestContainerRoutesMulticastItself(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	a.sh("ip link add lan up type veth peer name other; ip link set other up")

	for _, step := range [][2]string{
		// Earlier releases gave their route no metric.
		{"ip route flush 224.0.0.0/4; ip route add 224.0.0.0/4 dev ethwe proto 87", "ethwe"},
		{"ip route add 224.0.0.0/4 dev lan", "lan"},
		{"ip route del 224.0.0.0/4 dev lan", "ethwe"},
	} {
		a.sh(step[0])
		var err error
		h.in(func() { _, err = h.h.Attach(h.port(a, "a", "10.32.0.1/12", "10.40.2.1/24")) })
		if err != nil {
			t.Fatalf("after %s: %v", step[0], err)
		}
		if got := a.run("ip", "route", "get", "224.2.2.3"); !strings.Contains(got, "dev "+step[1]) {
			t.Errorf("after %s: got %s, want %s", step[0], got, step[1])
		}
	}
}
