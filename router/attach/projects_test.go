package attach

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/dns"
	"weft/docker"
	"weft/ipam"
	"weft/router/payload"
)

func TestProjectIsAnnounced(t *testing.T) {
	for project, want := range map[string]bool{"shop": true, "shop-": true, strings.Repeat("a", 242): true, strings.Repeat("a", 243): false, "": false} {
		a, c := onTwoNetworks()
		c.Labels = map[string]string{labelComposeProject: project}
		a.applySpec(dockerSpec(c), domain)
		// With networks, the container would wait to join them.
		a.Networks = nil

		got := false
		a.emitAnnounced(domain, wholeRange, ipam.UnusableAddrs{}, func(k payload.NameKey) {
			got = got || (k.Name == engineID[:12]+"._project.weft.local." && k.Data == dns.ProjectMark+project)
			if _, err := payload.EncodeName(payload.Set, k); err != nil {
				t.Error(err)
			}
		})
		if got != want {
			t.Errorf("project %q: announced = %v, want %v", project, got, want)
		}
	}
}

func TestSearchOrder(t *testing.T) {
	networks := []docker.Network{
		{Name: "a", GatewayPriority: -1},
		{Name: "b", Internal: true, HasIPv6: true},
		{Name: "d"},
		{Name: "c"},
		{Name: "e", HasIPv6: true},
		{Name: "f", Internal: true, GatewayPriority: 1},
	}
	a, c := onTwoNetworks()
	c.Networks = networks

	got := ""
	for _, n := range a.dockerViewOf(c, domain).Networks {
		got += n.Name
	}
	if want := "fecdba"; got != want {
		t.Errorf("got the order %s, want %s", got, want)
	}
}

// An address on a bridge may be another container's as soon as its holder has exited, or Docker has.
func TestClientAt(t *testing.T) {
	h := joined(t)
	addr := pfx("172.20.0.3/16")
	c := docker.Container{ID: engineID, Running: true, Labels: map[string]string{labelComposeProject: "shop"}, Networks: []docker.Network{{Addr: addr}}}
	a := &attachment{Addrs: []netip.Prefix{pfx("10.32.0.1/12")}}

	for _, kind := range []docker.Kind{docker.Died, docker.Removed, docker.Lost} {
		h.watcher.localContainers.set(c, a)
		if got := h.ClientAt(addr.Addr()); got == nil || got.Project != "shop" || !slices.Equal(got.Addrs, a.Addrs) {
			t.Fatalf("got %+v, want the container of the project shop", got)
		}

		h.watcher.onEvent(t.Context())(docker.Event{Kind: kind, Container: c.ID})
		// The inspection fails, because Docker does not answer.
		h.watcher.inspector.Wait()
		if got := h.ClientAt(addr.Addr()); got != nil {
			t.Errorf("after the event %q: got %+v, want no container", kind, got)
		}
	}
}

func TestSiblingsAreKnownWhileDockerStarts(t *testing.T) {
	container := func(name, project, bridge string) *attachment {
		return &attachment{
			Default:  name + "-1",
			Aliases:  []string{name},
			Networks: []endpoint{{Network: "weft"}},
			Docker:   dockerView{Project: project, Networks: []dockerNetwork{{ID: bridge, InProject: true}}},
			running:  name == "web",
		}
	}
	m := &Manager{store: &store{}}
	m.store.txData.attached = map[string]*attachment{
		"web":      container("web", "shop", "front"),
		"db":       container("db", "shop", "front"),
		"cache":    container("cache", "shop", "back"),
		"stranger": container("stranger", "blog", "front"),
	}

	for connected, want := range map[bool][]string{false: {"db", "db-1", "web", "web-1"}, true: nil} {
		m.store.txData.dockerUp = connected
		got := slices.Sorted(slices.Values(m.Clients()["web"].Networks[0].Siblings))
		if !slices.Equal(got, want) {
			t.Errorf("connected to Docker = %v: got %q, want %q", connected, got, want)
		}
	}
}
