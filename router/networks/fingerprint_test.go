package networks

import (
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"weft/ipam"
	"weft/router/payload"
)

// checkReuse fails if a host would reuse a state that differs from the one that it computes afresh.
func (h *testHost) checkReuse() {
	h.m.t.Helper()
	if !h.IsCurrent() {
		return
	}

	reused := h.current.Load()
	h.Invalidate()
	h.updateNetworks()
	if fresh := h.current.Load(); !reflect.DeepEqual(reused, fresh) {
		h.m.t.Errorf("host %v reuses\n%+v\ninstead of\n%+v", h.id, reused, fresh)
	}
}

func TestWhichChangesNeedANewSelection(t *testing.T) {
	// container starts a Docker container at the first address of a subnet, with a prefix length.
	container := func(h *testHost, in netip.Prefix, bits int) *Address {
		a := address("web", netip.PrefixFrom(in.Addr().Next(), bits))
		a.OnDocker, a.Active = true, true
		h.addresses = append(h.addresses, a)
		return &h.addresses[len(h.addresses)-1]
	}

	type mesh struct {
		self, other *testHost
		shop, blog  netip.Prefix // of a network on self, and of one on other
	}
	for name, tt := range map[string]struct {
		change      func(mesh)
		wantCurrent bool
	}{
		"the default network gains a container": {func(m mesh) { container(m.self, whole, whole.Bits()) }, true},
		"a named network gains a container": {func(m mesh) {
			container(m.self, m.shop, m.shop.Bits()).Network = "shop"
		}, true},
		"an address lies inside a local network":  {func(m mesh) { container(m.self, m.shop, whole.Bits()) }, false},
		"an address lies inside a peer's network": {func(m mesh) { container(m.self, m.blog, whole.Bits()) }, false},
		"an address is in a peer's network":       {func(m mesh) { container(m.self, m.blog, m.blog.Bits()) }, false},
		"an address is left behind": {func(m mesh) {
			container(m.self, m.shop, m.shop.Bits()).Moved = true
		}, false},
		"an address is not Docker's": {func(m mesh) { m.self.holders[m.shop] = []string{"laptop"} }, false},
		"a network is renamed":       {func(m mesh) { m.self.docker[0].Name = "store" }, false},
		"a network has no subnet":    {func(m mesh) { m.self.unassigned = []string{"blog"} }, false},
		"the state is stale":         {func(m mesh) { m.self.stale = true }, false},
		"a peer is downgraded":       {func(m mesh) { m.other.old = true }, false},
		"a peer is removed":          {func(m mesh) { m.other.removed = true }, false},
		"a peer joins the network": {func(m mesh) {
			m.other.docker = append(m.other.docker, m.self.docker[0])
			_ = m.other.entries.Publish(m.other)
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			all := newTestMesh(t, whole)
			m := mesh{self: all.join(), other: all.join()}
			m.shop, m.blog = m.self.up("shop"), m.other.up("blog")
			all.reconcile()
			if !m.self.IsCurrent() {
				t.Fatal("the selection does not settle")
			}

			tt.change(m)
			if got := m.self.IsCurrent(); got != tt.wantCurrent {
				t.Errorf("IsCurrent() = %t, want %t", got, tt.wantCurrent)
			}
			m.self.checkReuse()
		})
	}
}

// The selection ignores the container, whose exit lets its network yield.
func TestContestedNetworkYieldsOnceItIsIdle(t *testing.T) {
	m := newTestMesh(t, whole)
	a, b := m.join(), m.join()
	shop := a.up("shop")
	web := address("web", netip.PrefixFrom(shop.Addr().Next(), shop.Bits()))
	web.OnDocker, web.Network, web.Active = true, "shop", true
	a.addresses = []Address{web}
	b.docker = []payload.Network{{Name: "blog", Subnet: shop, Assigned: true}}

	yielding := func() []payload.Network { return a.Yielding(func() []ipam.Allocation { return nil }) }
	// Each reconciliation of a router begins with Yielding.
	for range 5 {
		if got := yielding(); len(got) > 0 {
			t.Fatalf("%v yields although it has a container", got)
		}
		for _, h := range m.hosts {
			_ = h.entries.Publish(h)
		}
	}

	a.addresses = nil
	if got := yielding(); !slices.Equal(got, a.docker) {
		t.Errorf("%v yield, want %v", got, a.docker)
	}
}
