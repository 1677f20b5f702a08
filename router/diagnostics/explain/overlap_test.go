package explain

import (
	"net/netip"
	"syscall"
	"testing"

	"weft/internal/dualstack"
)

// A VPN overlaps the range on this host. Only api has a subnet that leaves it to the host's routes.
func TestExplainOverlappingNetwork(t *testing.T) {
	const (
		leaves  = "host1 ok …leaves from 172.18.0.2, outside the mesh…"
		nobody  = "… !! …fails: no running container has that address…"
		isolate = "… !! …is denied: they are in different subnets…"
	)
	for _, tt := range []struct{ name, args, want string }{
		{"an address that this host owns", "api 10.32.200.5:80", leaves},
		{"an address that another host owns", "api 10.33.200.5:80", leaves},
		{"a static name", "api partner:80", leaves},
		{"an address beside the VPN", "api 10.32.201.5:80", nobody},
		{"a source whose subnet covers it", "web 10.32.200.5:80", nobody},
		{"a source without a default route", "offline 10.32.200.5:80", nobody},
		{"a source on another host", "db 10.32.200.5:80", nobody},
		{"the name of a workload", "api far:80", isolate},
		{"the address of a local workload", "api 10.32.2.1:80", isolate},
		{"the address of a remote workload", "api 10.33.2.1:80", isolate},
	} {
		t.Run(tt.name, func(t *testing.T) {
			newOverlapWorld(t).showsLines(t, tt.args, tt.want)
		})
	}

	t.Run("the IPv6 twin of an address", func(t *testing.T) {
		w := newOverlapWorld(t)
		w.opts.IPv6 = dualstack.ForMesh([5]byte{1})
		w.showsLines(t, "api ["+w.opts.IPv6.Addr(addr("10.32.200.5")).String()+"]:80", nobody)
	})
}

func newOverlapWorld(t *testing.T) *probeWorld {
	w := newCauseWorld(t)
	w.start(t, "api", "10.32.1.1/24", "")
	w.start(t, "offline", "10.32.1.2/24", "")
	w.start(t, "near", "10.32.2.1/24", "")
	w.start(t, "far", "10.33.2.1/24", "")
	partner := named("partner", "10.32.200.5", here)
	partner.ContainerID = ""
	w.add(t, partner)

	w.opts.Diverts = func(a netip.Addr) bool { return a != addr("10.32.201.5") }
	w.sourceAddr = func(netNS string, _ netip.Addr) (netip.Addr, error) {
		switch netNS {
		case "/run/netns/api":
			return addr("172.18.0.2"), nil
		case "/run/netns/web":
			return addr("10.32.0.1"), nil
		}
		return netip.Addr{}, syscall.ENETUNREACH
	}
	return w
}
