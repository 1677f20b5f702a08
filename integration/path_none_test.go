package integration

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// Two hosts learn of each other through a third that does not relay. Allocation does not wait for the unreachable
// host while another has space, and the status reports that there is no path.
func TestTwoHostsWithoutPath(t *testing.T) {
	netlab.Require(t, "root", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "hub", "ada", "bob")
	hub, ada, bob := hs[0], hs[1], hs[2]
	launchMesh(t, hs, "--relay", "off", "--ipalloc-range", "10.32.0.0/25")
	waitPeers(t, hs...)
	near, far := attachWorkload(t, hub, "near"), attachWorkload(t, bob, "far")
	for _, w := range []*workload{near, far} {
		do(t, w.host, "dns-add", w.addr, w.container, "-h", "both.weft.local")
	}
	resolves(t, ada, 10*time.Second, "both.weft.local", near.addr, far.addr)

	if err := lab.Cut(ada, bob); err != nil {
		t.Fatal(err)
	}
	eventually(t, 30*time.Second, "ada has no path to bob", func() error {
		if out := do(t, ada, "status", "connections"); !strings.Contains(out, "no path - ") || !strings.Contains(out, "(no answer from "+bob.Addr().String()+":6783)") {
			return errors.New(out)
		}
		return nil
	})

	// Both other hosts have free space, and ada has to request it repeatedly.
	call := apiOf(ada)
	longest := time.Duration(0)
	for i := range 80 {
		began := time.Now()
		if err := call("POST", fmt.Sprintf("/ip/vm%d", i), nil); err != nil {
			t.Fatal(err)
		}
		longest = max(longest, time.Since(began))
	}
	t.Logf("the longest wait for an address was %v", longest.Round(time.Millisecond))
	if limit := time.Second; testenv.ChecksTiming() && longest > limit {
		t.Errorf("an address took %v, more than %v", longest, limit)
	}

	for range 10 {
		out, _, err := ada.Run("dig", "+short", "@169.254.53.1", "both.weft.local")
		if first, _, _ := strings.Cut(out, "\n"); err != nil || first != near.addr {
			t.Fatalf("the container on the unreachable host is listed first: %v\n%s", err, out)
		}
	}

	// Once hub has no free space, an allocation waits for bob and completes soon after the path is restored.
	got := make(chan error, 50)
	go func() {
		for i := range cap(got) {
			got <- call("POST", fmt.Sprintf("/ip/more%d", i), nil)
		}
	}()
	for waits := false; !waits; {
		select {
		case err := <-got:
			if err != nil {
				t.Fatal(err)
			}
		case <-time.After(5 * time.Second):
			waits = true
		}
	}

	if err := lab.Heal(ada, bob); err != nil {
		t.Fatal(err)
	}
	healed := time.Now()
	select {
	case err := <-got:
		t.Logf("an address was allocated %v after the path was restored: %v", time.Since(healed).Round(time.Millisecond), err)
	case <-time.After(stretched(15 * time.Second)):
		t.Error("bob is reachable, but the allocation is still waiting")
	}
}
