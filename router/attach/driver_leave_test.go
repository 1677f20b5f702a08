package attach

import (
	"net/netip"
	"testing"

	"weft/host/netns"
)

// Docker does not notify the driver of `docker network disconnect` for a stopped container.
func TestDisconnectWhileStopped(t *testing.T) {
	h := newRealHost(t)
	both, one := dockerID("c1"), dockerID("c2")
	h.engine.nets = map[string]string{both: "shop"}
	for i, key := range []string{both, one} {
		weft, shop := netip.AddrFrom4([4]byte{10, 32, 0, byte(i + 1)}), netip.AddrFrom4([4]byte{10, 32, 7, byte(i + 1)})
		a := &attachment{Key: key, Name: key[:2], Addrs: []netip.Prefix{netip.PrefixFrom(weft, 12)}, Networks: []endpoint{{Network: "weft", ID: "e1", Addr: weft}}}
		// The network "gone" was recreated as "shop".
		if key == both {
			a.addAddr(netip.PrefixFrom(shop, 24), false)
			a.Networks = append(a.Networks, endpoint{Network: "gone", ID: "e2", Addr: shop}, endpoint{Network: "shop", ID: "e3", Addr: shop})
		}
		h.stored(a)
		h.engine.pids[key] = 0
	}
	h.Restore()

	h.watcher.inspectNow(t.Context(), both)
	h.says("c1[10.32.7.1/24] c2[10.32.0.2/12]")

	for _, key := range []string{both, one} {
		h.engine.pids[key] = h.process()
		h.watcher.inspectNow(t.Context(), key)
	}
	h.says("c1[10.32.7.1/24]")
	h.really("c1[10.32.7.1/24]")
	if got, err := h.opts.Host.AttachedAddrs(one); err != nil || len(got) > 0 {
		t.Errorf("the disconnected c2 has the addresses %v, %v; want none", got, err)
	}
	if a := h.store.txData.attached[both]; len(a.Networks) != 1 || a.Networks[0].ID != "e3" || a.NSID == "" {
		t.Errorf("c1 has the endpoints %v, want only e3, and a namespace", a.Networks)
	}
}

// A starting container has only the addresses of the networks that it has joined, before Docker lists any.
func TestStartingContainerHasOnlyJoinedNetworks(t *testing.T) {
	h := newRealHost(t)
	c := dockerID("c1")
	blog := pfx("10.32.6.1/24")
	shop := pfx("10.32.7.1/24")
	h.stored(&attachment{
		Key:   c,
		Name:  "c1",
		Addrs: []netip.Prefix{blog, shop},
		Networks: []endpoint{
			{Network: "blog", ID: "e1", Addr: blog.Addr()}, {Network: "shop", ID: "e2", Addr: shop.Addr()},
		},
	})
	h.Restore()
	netNS := pidNetNS(h.process())
	nsid, err := netns.ID(netNS)
	if err != nil {
		t.Fatal(err)
	}
	join := func(e endpoint) {
		t.Helper()
		a, err := h.DockerDriver().takeAddress(c, e, netNS, nsid, Access{})
		if err == nil {
			err = h.wireAndStore(a)
		}
		if err != nil {
			t.Fatal(err)
		}
	}

	join(endpoint{Network: "blog", ID: "e3", Addr: blog.Addr()})
	h.really("c1[10.32.6.1/24]")
	for _, l := range h.Workloads(nil) {
		if l.Running == hasAddr(l.Addrs, shop.Addr()) {
			t.Errorf("before shop is joined, Workloads lists %v with Running=%t", l.Addrs, l.Running)
		}
	}

	join(endpoint{Network: "shop", ID: "e4", Addr: shop.Addr()})
	h.really("c1[10.32.6.1/24 10.32.7.1/24]")
}

// A recreated network has a new ID, so the container's old endpoint is never joined again.
func TestAddressOnRecreatedNetworkIsJoined(t *testing.T) {
	addr := pfx("10.32.7.7/12")
	a := &attachment{Addrs: []netip.Prefix{addr}, Networks: []endpoint{{Network: "old", ID: "e1", Addr: addr.Addr()}}}
	a.markStarting()
	a.addEndpoint(endpoint{Network: "new", ID: "e2", Addr: addr.Addr()})
	if got := a.joinedAddrs(); len(got) != 1 {
		t.Errorf("joined() = %v, want %v", got, addr)
	}
}

// If Docker cannot publish a port because another container uses it, it rolls back the start. The container then leaves
// its networks while its process is still alive.
func TestContainerStartFails(t *testing.T) {
	h := newRealHost(t)
	n := h.DockerDriver()
	key := dockerID("c1")
	addr := pfx("10.32.0.1/12")
	h.stored(&attachment{
		Key:      key,
		Name:     "c1",
		Addrs:    []netip.Prefix{addr},
		Names:    []attachedName{{FQDN: "shop.weft.local.", Addr: addr.Addr()}},
		Networks: []endpoint{{Network: "weft", ID: "e1", Addr: addr.Addr()}},
	})
	h.Restore()
	starts := func(id string) (end func()) {
		t.Helper()
		pid := h.process()
		nsid, err := netns.ID(pidNetNS(pid))
		if err != nil {
			t.Fatal(err)
		}
		a, err := n.takeAddress(key, endpoint{Network: "weft", ID: id, Addr: addr.Addr()}, pidNetNS(pid), nsid, Access{})
		if err == nil {
			err = h.wireAndStore(a)
		}
		if err != nil {
			t.Fatal(err)
		}
		h.engine.pids[key], h.engine.nets = pid, map[string]string{key: "weft"}
		return h.ends[pid]
	}
	leaves := func(id string) {
		t.Helper()
		if err := n.Leave(t.Context(), id); err != nil {
			t.Fatal(err)
		}
	}

	end := starts("e2")
	h.watcher.inspectNow(t.Context(), key)
	if n.HasExited("e2") || n.HasExited("unknown") {
		t.Error("a running container, or an unknown one, counts as exited")
	}

	end()
	if !n.HasExited("e2") {
		t.Error("a container without a process does not count as exited")
	}

	// Docker's Leave and its DeleteEndpoint both make this call.
	leaves("e2")
	leaves("e2")
	h.says("c1[10.32.0.1/12]")

	end = starts("e3")
	leaves("e3")
	h.says("c1[10.32.0.1/12]")
	if a := h.store.txData.attached[key]; a == nil || a.running || len(a.Names) != 1 {
		t.Errorf("attachment after a failed start = %+v, want it stopped, with its name", a)
	}
	end()

	starts("e4")
	h.watcher.inspectNow(t.Context(), key)
	h.says("c1[10.32.0.1/12]")
	// The running container leaves by `docker network disconnect`.
	leaves("e4")
	h.says("")
	h.really("")
}
