package compose

import (
	"strings"
	"testing"
	"time"

	"weft/docker"
)

var created = time.Date(2026, 5, 1, 0, 0, 0, 0, time.UTC)

// network returns a network that a project has created, some seconds after the container.
func network(name, project string, seconds int) docker.NetworkConfig {
	return docker.NetworkConfig{
		ID: name, Name: name,
		Project: project,
		Created: created.Add(time.Duration(seconds) * time.Second),
	}
}

// db returns a container of the service db in the project shop.
func db(networks ...docker.Network) docker.Container {
	return docker.Container{
		Labels: map[string]string{
			labelProject: "shop",
			labelService: "db",
			labelOneOff:  "False",
		},
		Networks: networks,
		Created:  created,
	}
}

func TestBridgeHint(t *testing.T) {
	vault := network("vault", "", -1)
	vault.Internal = true
	bridges := []docker.NetworkConfig{
		network("bridge", "", -1),
		network("shop_back", "shop", -1),
		network("shop_front", "shop", -1),
		network("shop_manual", "", -1),
		network("edge", "traefik", -1),
		vault,
	}
	const (
		driver = " `driver: weft, ipam: {driver: weft}`"
		create = "`docker network create -d weft --ipam-driver weft "
		subnet = " and any --subnet that static IPs need (that drops its other options, and opens any ports that it bound to one address)"
	)

	for networks, want := range map[string]string{
		"bridge":               "",
		"macvlan":              "",
		"shop_back macvlan":    "give the network shop_back" + driver,
		"shop_front shop_back": "give the network shop_back" + driver + ", and to give the network shop_front" + driver,
		"shop_manual":          "recreate the external network shop_manual with " + create + "shop_manual`" + subnet,
		"vault":                "recreate the external network vault with " + create + "--internal vault`" + subnet,
		"edge":                 "give the external network edge" + driver + " in the project traefik",
	} {
		c := db()
		for id := range strings.FieldsSeq(networks) {
			c.Networks = append(c.Networks, docker.Network{ID: id})
		}

		got := strings.TrimPrefix(bridgeHint(c, bridges), "follow docs/containers.md#compose-across-hosts to ")
		got, steps, _ := strings.Cut(got, "; then ")
		own := strings.HasPrefix(want, "give the network")
		if strings.Contains(steps, "docker network rm shop_back") != own {
			t.Errorf("on %s, the steps are %q", networks, steps)
		}
		if own && !strings.Contains(steps, "name all that this host runs") {
			t.Errorf("on %s, the steps leave dependencies on the removed network: %q", networks, steps)
		}
		if got != want {
			t.Errorf("on %s:\n got %q\nwant %q", networks, got, want)
		}
	}
}

func TestLostName(t *testing.T) {
	unnamed := db(docker.Network{ID: "back", Aliases: []string{"shop-db-1"}})
	labelled := func(key, value string) docker.Container {
		c := db(unnamed.Networks...)
		c.Labels[key] = value
		return c
	}
	replaced := network("back", "shop", 1)

	for _, tt := range []struct {
		name      string
		container docker.Container
		network   docker.NetworkConfig
		lost      bool
	}{
		{"replaced under the container", unnamed, replaced, true},
		{"reconnected with its name", db(docker.Network{ID: "back", Aliases: []string{"db"}}), replaced, false},
		{"not connected", db(), replaced, false},
		{"a one-off container", labelled(labelOneOff, "True"), replaced, false},
		{"a hook", labelled(labelHook, "pre_start"), replaced, false},
		{"docker run with an image that Compose built", labelled(labelOneOff, ""), replaced, false},
		{"connected with the CLI", db(docker.Network{ID: "back", Options: map[string]string{}}), replaced, false},
		{"connected manually to a network of the project", unnamed, network("back", "shop", -1), false},
		{"connected manually to a new network", unnamed, network("back", "", 1), false},
		{"connected manually to another project's network", unnamed, network("back", "blog", 1), false},
	} {
		got := lostName(tt.container, []docker.NetworkConfig{tt.network})
		if lost := len(got) > 0; lost != tt.lost {
			t.Errorf("%s: got %v, want a finding: %v", tt.name, got, tt.lost)
		}
	}
}
