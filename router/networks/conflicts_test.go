package networks

import (
	"strings"
	"testing"

	"weft/internal/prefixes"
	"weft/router/payload"
)

// Docker's networks outlive a mesh, and the next one may have another range.
func TestNetworkOutsideRange(t *testing.T) {
	m := newTestMesh(t, whole)
	a, b := m.join(), m.join()
	old := payload.Network{Name: "shop", Subnet: pfx("10.64.8.0/22"), Assigned: true}
	a.docker = []payload.Network{old, {Name: "static", Subnet: pfx("192.168.9.0/24")}}
	b.docker = []payload.Network{old}
	m.reconcile()

	// This network takes the explicit subnet.
	b.up("static")
	a.down("shop")
	// The recreated network takes the old subnet from the other host.
	a.up("shop")
	for _, h := range m.hosts {
		got := h.Conflicts()
		if len(got) != 1 || !strings.Contains(got[0].Text, "network shop") || !strings.Contains(got[0].Hint, "every host") {
			t.Errorf("conflicts = %v, want one that advises removing shop from every host", got)
		}
	}
	if got := a.Registry().outsideRange(a.id, Space{}); len(got) > 0 {
		t.Errorf("conflicts while the range is unknown: %v", got)
	}

	a.down("shop")
	b.down("shop")
	for _, h := range m.hosts {
		if subnet := h.up("shop"); !prefixes.Contains(whole, subnet) || len(h.Conflicts()) > 0 {
			t.Errorf("after following the hint: subnet %v, conflicts %v", subnet, h.Conflicts())
		}
	}
}
