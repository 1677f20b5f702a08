package integration

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"weft/dev/bench/measure"
	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestAttachWithManyContainers attaches and detaches a container on a host with ten others, and then with WEFT_SIZE
// others (default 100). `make bench-timing` compares the router's CPU time in the two cases. Each attachment reuses an
// address that was just released, so it includes one walk of the conntrack table.
func TestAttachWithManyContainers(t *testing.T) {
	many := testenv.Size(t, 100)
	lab := newLab(t)
	h := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	do(t, h, "launch")
	if _, stderr, err := h.Run("sh", "-ec", fmt.Sprintf("for i in $(seq 0 %d); do ip netns add c$i; done", many)); err != nil {
		t.Fatal(stderr)
	}

	router := routerPID(t, h)
	run := func(verb string, container int) time.Duration {
		t.Helper()
		before := cpuTime(t, router)
		do(t, h, verb, fmt.Sprintf("netns:/run/netns/c%d", container))
		return cpuTime(t, router) - before
	}
	there := 0
	median := func(beside int) time.Duration {
		t.Helper()
		for ; there < beside; there++ {
			run("attach", there)
		}
		var all []time.Duration
		for range 41 {
			all = append(all, run("attach", there))
			run("detach", there)
		}
		slices.Sort(all)
		t.Logf("with %d containers, an attach takes %v to %v of router CPU time, median %v", beside, all[0], all[40], all[20])
		return all[20]
	}

	const limit = 2.3 // about a fifth above the ratio in docs/performance.md
	few := median(10)
	ratio := float64(median(many)) / float64(few)
	if testenv.ChecksTiming() && ratio > limit {
		t.Errorf("an attach with %d containers takes %.2f times the CPU time of one with ten; the limit is %v", many, ratio, limit)
	}
}

func cpuTime(t *testing.T, pid int) time.Duration {
	t.Helper()
	used, err := measure.CPUTime(pid)
	if err != nil {
		t.Fatal(err)
	}
	return used
}
