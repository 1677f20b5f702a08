package integration

import (
	"strings"
	"sync"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// impairAll gives every link between the hosts the same impairment.
func impairAll(t *testing.T, lab *netlab.Lab, hs []*netlab.Host, link netlab.Impairment) {
	t.Helper()
	for i, a := range hs {
		for _, b := range hs[:i] {
			if err := lab.Impair(a, b, link); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// Three hosts create a mesh together over satellite links, divide its range, and pass doctor's checks.
func TestMeshOverSlowLossyLinks(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	impairAll(t, lab, hs, netlab.Impairment{Delay: 300 * time.Millisecond, Loss: 0.01, Seed: 1})
	launch := []string{weft, "launch", "--password-file", "/run/password"}
	for _, h := range hs {
		launch = append(launch, h.Addr().String())
		if err := h.WriteFile("/run/password", []byte("correct horse battery staple, over satellite"), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	began := time.Now()
	var all sync.WaitGroup
	for _, h := range hs {
		all.Go(func() {
			for _, command := range [][]string{launch, {weft, "prime"}} {
				if out, stderr, err := h.Run(command...); err != nil {
					t.Errorf("%s: weft %s: %v\n%s%s", h.Name(), command[1], err, out, stderr)
					return
				}
				t.Logf("%s: weft %s returned after %v", h.Name(), command[1], time.Since(began).Round(time.Second/10))
			}
		})
	}
	all.Wait()
	if t.Failed() {
		return
	}

	waitPeers(t, hs...)
	a, b := attachWorkload(t, hs[1], "a"), attachWorkload(t, hs[2], "b")
	resolves(t, hs[1], 30*time.Second, "b.weft.local", b.addr)
	crosses(t, a, b, 30*time.Second)
	healthy(t, hs[0])
	healthy(t, hs[1], "host3")
}

// At an RTT of 2 s, a host joins and gets addresses on a new Docker network.
//
//weft:stage any-docker
func TestNewNetworkOverSlowestLink(t *testing.T) {
	netlab.Require(t, "root", "docker")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1", "host2")
	impairAll(t, lab, hs, netlab.Impairment{Delay: time.Second})
	withNetwork(t, hs)
	waitPeers(t, hs...)

	docker(t, hs[1], "network", "create", "-d", "weft", "--ipam-driver", "weft", "shop")
	began := time.Now()
	out := docker(t, hs[1], "run", "--rm", "--network", "shop", "busybox", "ip", "-4", "-o", "addr")
	t.Logf("the first container took %v", time.Since(began).Round(time.Second/10))
	if !strings.Contains(out, "inet 10.") {
		t.Errorf("the container has no address of the mesh:\n%s", out)
	}
}

// At an RTT of 2 s, a stopped host still hands its address space over when it is reset.
//
//weft:stage failures
func TestResetOverSlowestLink(t *testing.T) {
	testenv.Long(t)
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	launchMesh(t, hs)
	attachWorkload(t, hs[1], "b")
	impairAll(t, lab, hs, netlab.Impairment{Delay: time.Second})
	do(t, hs[1], "stop")
	do(t, hs[1], "reset")
	if owners := do(t, hs[0], "status", "ipam"); strings.Contains(owners, "host2") {
		t.Errorf("the host still owns address space:\n%s", owners)
	}
}
