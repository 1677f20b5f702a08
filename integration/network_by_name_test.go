package integration

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/internal/netlab"
)

func doctorReports(t *testing.T, h *netlab.Host, text string) {
	t.Helper()
	eventually(t, 10*time.Second, "doctor reports "+text, func() error {
		if out, _, _ := h.Run(weft, "doctor"); !strings.Contains(out, text) {
			return fmt.Errorf("it reports:\n%s", out)
		}
		return nil
	})
}

// A network's name identifies it on all hosts, with a current and an old Docker.
//
//weft:stage any-docker
func TestNetworksByName(t *testing.T) {
	netlab.Require(t, "root", "docker", "old-docker")
	lab := newLab(t)
	hs := withNetwork(t, append(newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1"),
		newHosts(t, lab, netlab.HostOptions{Docker: true, OldDocker: true}, "host2")...))

	var creating sync.WaitGroup
	for _, h := range hs {
		for _, name := range []string{"prod", "staging", "spare"} {
			// The networks are created concurrently, as Compose does.
			creating.Go(func() {
				if out, err := h.Docker("network", "create", "-d", "weft", "--ipam-driver", "weft", name); err != nil {
					t.Errorf("%s: %v\n%s", h.Name(), err, out)
				}
			})
		}
	}
	creating.Wait()

	app, prod := serveOn(t, hs[0], "prod", "app")
	db, prod2 := serveOn(t, hs[1], "prod", "db")
	other, staging := serveOn(t, hs[1], "staging", "other")
	if prod != prod2 || prod.Overlaps(staging) {
		t.Fatalf("prod has %v and %v, staging %v", prod, prod2, staging)
	}
	app.fetches(t, db)
	for _, c := range []*container{app, db} {
		if out, err := c.exec("ping", "-c", "1", "-W", "1", other.addr); err == nil {
			t.Errorf("%s reaches the network staging, want no reply:\n%s", c.name, out)
		}
	}

	t.Run("a name in use keeps its subnet, and auxiliary addresses are reserved everywhere", func(t *testing.T) {
		const subnet = "10.35.0.0/29"
		for _, h := range hs {
			createNetwork(t, h, "--subnet", subnet, "--aux-address", "a=10.35.0.1", "--aux-address", "b=10.35.0.4", "shop")
		}
		docker(t, hs[1], "network", "rm", "shop")
		createNetwork(t, hs[1], "shop")
		for i, h := range hs {
			c, got := serveOn(t, h, "shop", fmt.Sprint("shop", i))
			if got.String() != subnet || c.addr == "10.35.0.1" || c.addr == "10.35.0.4" {
				t.Errorf("%s has %s in %v, want an unused address in %s", c.name, c.addr, got, subnet)
			}
		}
	})

	t.Run("a subnet stays usable after its network is removed", func(t *testing.T) {
		createNetwork(t, hs[0], "--subnet", "10.32.0.0/24", "first")
		docker(t, hs[0], "network", "rm", "first")
		serveOn(t, hs[0], "weft", "unrelated")
		createNetwork(t, hs[0], "--subnet", "10.32.0.0/24", "first")
	})

	t.Run("doctor reports conflicts", func(t *testing.T) {
		createNetwork(t, hs[0], "--subnet", "10.32.0.0/24", "second")
		doctorReports(t, hs[0], "the networks first, second share the subnet")
		// Sharing is not an error, because the user chose the subnet.
		do(t, hs[0], "doctor")

		docker(t, hs[0], "network", "rm", "staging")
		createNetwork(t, hs[0], "--subnet", "10.36.0.0/24", "staging")
		doctorReports(t, hs[1], "the network staging is split")
		createNetwork(t, hs[0], "--subnet", prod.String(), "twin")
		doctorReports(t, hs[1], "the networks prod, twin share the subnet "+prod.String())
		for _, h := range hs {
			leavesBroken(h, "mesh", "the network staging is split")
			leavesBroken(h, "mesh", "the networks prod, twin share the subnet")
		}
	})
}

// A network to which 0.2.0 gave the default subnet keeps it after the upgrade, and a new network gets its own.
//
//weft:stage variants
func TestNetworksByNameInUpgrade(t *testing.T) {
	variant(t, true)
	netlab.Require(t, "root", "current-docker")
	old := released(t, release020)
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1", "host2")
	install(t, old, hs...)
	for _, h := range withNetwork(t, hs) {
		createNetwork(t, h, "prod")
	}
	app, _ := serveOn(t, hs[0], "prod", "app")
	db, usual := serveOn(t, hs[1], "prod", "db")
	app.fetches(t, db)

	upgradeTogether(t, hs...)
	doctorReports(t, hs[1], "the networks prod, weft share the subnet")
	for _, h := range hs {
		leavesBroken(h, "mesh", "the networks prod, weft share the subnet")
	}
	waitPeers(t, hs...)
	docker(t, hs[1], "restart", "db")
	app.fetches(t, db)

	createNetwork(t, hs[1], "staging")
	if _, subnet := serveOn(t, hs[1], "staging", "other"); subnet == usual {
		t.Errorf("after the upgrade a new network gets %v", subnet)
	}
}
