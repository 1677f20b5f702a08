package integration

import (
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// In TestContainerReturnsAfterTakeover, a Docker host is removed as dead, and its container's address is reallocated.
// When the host returns and Docker restarts the container, the status reports the conflict with a hint, and no
// traffic reaches the wrong container. Reattaching the container gives it a new address.
//
//weft:stage any-docker
func TestContainerReturnsAfterTakeover(t *testing.T) {
	netlab.Require(t, "root", "docker", "busybox", "dig")
	lab := newLab(t)
	hs := []*netlab.Host{newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1")[0], newHosts(t, lab, netlab.HostOptions{}, "host2")[0]}
	removed := hs[0]
	if err := removed.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	launchMesh(t, hs)
	waitPeers(t, hs...)
	web := runContainer(t, removed, "web")
	other := attachWorkload(t, hs[1], "other")
	other.eventuallyPings(t, web.addr, 2)

	if err := removed.Kill(); err != nil {
		t.Fatal(err)
	}
	says(t, hs[1], 30*time.Second, []string{"status", "ipam"}, "host1)", "- unreachable!")
	do(t, hs[1], "rmpeer", "--force", "host1")
	rival, err := hs[1].Workload("rival")
	if err != nil {
		t.Fatal(err)
	}
	do(t, hs[1], "attach", "ip:"+web.addr+"/12", "netns:"+rival.NetNSPath())

	if err := removed.StartDocker(); err != nil {
		t.Fatal(err)
	}
	do(t, removed, "launch")
	waitPeers(t, hs...)
	probe := attachWorkload(t, removed, "probe")
	for _, how := range []string{"start", "restart"} {
		if out, err := removed.Docker(how, "web"); err != nil {
			t.Fatalf("docker %s: %v\n%s", how, err, out)
		}
		says(t, removed, 20*time.Second, []string{"status"}, "web is unreachable: its address "+web.addr+" belongs to ", "host2), which took over while this host was away; try: weft attach net:")
		for _, x := range hs {
			resolves(t, x, 20*time.Second, web.fqdn())
		}
		// The address belongs to the rival, which runs no server.
		for _, w := range []*workload{probe, other} {
			w.eventuallyPings(t, web.addr, 2)
			if out, stderr, err := w.Run("busybox", "nc", "-w", stretchedSeconds(5), web.addr, "80"); err == nil || !strings.Contains(stderr, "refused") {
				t.Errorf("after docker %s, the wrong container answers at %s: %v\n%s%s", how, web.addr, err, out, stderr)
			}
		}
	}

	do(t, removed, "detach", "web")
	again := do(t, removed, "attach", "web")
	if again == web.addr {
		t.Fatalf("it got %s again", again)
	}
	other.eventuallyPings(t, again, 2)
	for _, x := range hs {
		resolves(t, x, 20*time.Second, web.fqdn(), again)
	}
	if out := do(t, removed, "status"); strings.Contains(out, "is unreachable") {
		t.Errorf("the status still reports the conflict:\n%s", out)
	}
}
