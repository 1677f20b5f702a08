package attach

import (
	"net/netip"
	"testing"

	"weft/docker/plugin"
	"weft/host/netns"
)

// onNetworks returns a stopped container with addresses by network.
func onNetworks(name string, addrs map[string]string) *attachment {
	a := &attachment{Key: dockerID(name), Name: name}
	for network, addr := range addrs {
		a.addAddr(pfx(addr), false)
		a.addEndpoint(endpoint{Network: network, Addr: pfx(addr).Addr()})
	}
	return a
}

// The host has no record of any network, as after their removal or the loss of the state file.
func TestLeftoversAreReleased(t *testing.T) {
	h := newRealHost(t)
	starting := onNetworks("c4", map[string]string{"job": "10.32.7.4/24"})
	starting.NetNS = pidNetNS(h.process())
	starting.NSID, _ = netns.ID(starting.NetNS)
	h.stored(
		onNetworks("c1", map[string]string{"job": "10.32.7.1/24"}),
		onNetworks("c2", map[string]string{"job": "10.32.7.2/24", "shop": "10.32.8.2/24"}),
		onNetworks("c3", map[string]string{"pruned-weft": "10.32.0.3/12"}),
		starting,
	)
	h.Restore()
	const all = "c1[10.32.7.1/24] c2[10.32.7.2/24 10.32.8.2/24] c3[10.32.0.3/12] c4[10.32.7.4/24]"

	h.engine.away = true
	if err := h.DockerDriver().releaseLeftovers(t.Context()); err == nil {
		t.Error("Docker's error is not reported")
	}
	h.says(all)

	h.engine.away = false
	for _, step := range []struct {
		listed []string
		want   string
	}{
		{nil, all},
		{[]string{"none", "job", "shop"}, all},
		{[]string{"none", "shop"}, "c2[10.32.8.2/24] c3[10.32.0.3/12] c4[10.32.7.4/24]"},
	} {
		h.engine.listed = step.listed
		if err := h.DockerDriver().releaseLeftovers(t.Context()); err != nil {
			t.Error(err)
		}
		h.says(step.want)
	}
}

// A container is connected to a new network after the removal of its only one.
func TestLeftoverStartsWithItsRules(t *testing.T) {
	h := newRealHost(t)
	n := h.DockerDriver()
	subnet := pfx("10.32.7.0/24")
	a := onNetworks("c1", map[string]string{"old": "10.32.7.1/24"})
	rules := Access{From: AccessFlag, Rules: "api:80"}
	a.Access = rules
	h.stored(a)
	h.Restore()
	h.createNetwork("old", subnet.String(), true)

	h.engine.listed = []string{"none"}
	if err := n.releaseLeftovers(t.Context()); err != nil {
		t.Fatal(err)
	}
	h.says("")

	h.restart(func() {})
	n = h.DockerDriver()
	h.createNetwork("new", subnet.String(), false)
	addr, err := n.RequestAddress(t.Context(), subnet, netip.Prefix{}, netip.Addr{}, "")
	if err == nil {
		err = n.AddEndpoint(t.Context(), plugin.Endpoint{Network: "new", ID: "e1", Addr: addr})
	}
	if err == nil {
		a, err = n.takeAddress(a.Key, n.pendingEndpoint("e1"), ownNetNS, "", Access{})
	}
	if err != nil || a.Access != rules {
		t.Errorf("the container starts as %+v, %v; want the rules %+v", a, err, rules)
	}
}
