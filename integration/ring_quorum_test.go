package integration

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestTwoDeadHosts kills two hosts together. Either may have granted space to the other, so each takeover waits for
// the other. Once rmpeer names both, in any order, all their space is reclaimed.
//
//weft:stage failures
func TestTwoDeadHosts(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "busybox", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3", "host4", "host5")
	launchMesh(t, hs)
	waitPeers(t, hs...)
	for _, h := range hs {
		do(t, h, "prime")
	}
	for _, h := range hs[:3] {
		says(t, h, 60*time.Second, []string{"report", "-f", "{{range .IPAM.Electors}}{{.}} {{end}}"}, "host1", "host2", "host3", "host4", "host5")
	}

	for _, h := range hs[3:] {
		if err := h.Kill(); err != nil {
			t.Fatal(err)
		}
	}
	for _, h := range hs[:3] {
		unreachable(t, h, "host4", "host5")
	}

	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	var out, stderr string
	var err error
	eventually(t, 120*time.Second, "the minute is over", func() error {
		<-tick.C
		if out, stderr, err = hs[0].Run(weft, "rmpeer", "host4"); strings.Contains(stderr, "is considered dead only after") {
			return fmt.Errorf("%v: %s", err, stderr)
		}
		return nil
	})
	if err == nil || !strings.Contains(stderr, "host5) may have received grants from it that no other host knows of") || !strings.Contains(stderr, "if they are dead too: weft rmpeer ") {
		t.Errorf("rmpeer does not report what it is waiting for: %v\n%s%s", err, out, stderr)
	}
	says(t, hs[1], 10*time.Second, []string{"status"}, "host4)", "host5)")

	// The second run shows that rmpeer is idempotent.
	for range 2 {
		out = do(t, hs[0], "rmpeer", "host4", "host5")
		if strings.Count(out, " IPs taken over from ") != 2 {
			t.Errorf("rmpeer does not report both takeovers:\n%s", out)
		}
	}
	refused(t, hs[1], []string{"rmpeer", "host4"}, "host1) took over from ", "host4) already")
	for _, h := range hs[:3] {
		eventually(t, 20*time.Second, "the dead hosts own no addresses", func() error {
			if out := do(t, h, "status", "ipam"); strings.Contains(out, "host4") || strings.Contains(out, "host5") || strings.Contains(out, "unreachable") {
				return fmt.Errorf("%s", out)
			}
			return nil
		})
	}

	a, b := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")
	a.eventuallyPings(t, b.addr, 2)
}

// TestAllocationWithoutQuorum checks that a request that is cancelled before the ring is initialized gets no address
// later. After initialization, one host of three keeps allocating on its own, even across a router restart.
func TestAllocationWithoutQuorum(t *testing.T) {
	netlab.Require(t, "busybox", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	do(t, hs[0], "launch", "--ipalloc-init", "consensus=3")
	w, err := hs[0].Workload("impatient")
	if err != nil {
		t.Fatal(err)
	}

	impatient, err := hs[0].Start("impatient", weft, "attach", "netns:"+w.NetNSPath())
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, 20*time.Second, "attach reports what it is waiting for", func() error {
		if log := impatient.Log(); !strings.Contains(log, "weft: waiting for address space: awaiting consensus") {
			return fmt.Errorf("output: %q", log)
		}
		return nil
	})
	if err := impatient.Kill(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	ended(t, "attach", impatient)

	token := do(t, hs[0], "token")
	for _, h := range hs[1:] {
		joins(t, h, token, hs[0].Addr().String())
	}
	for _, h := range hs {
		do(t, h, "prime")
	}
	if out := do(t, hs[0], "ps"); strings.Contains(out, w.NetNSPath()) {
		t.Errorf("the cancelled request was attached:\n%s", out)
	}
	says(t, hs[0], 10*time.Second, []string{"status", "ipam"}, "(0 active)")

	for _, h := range hs[1:] {
		if err := h.Kill(); err != nil {
			t.Fatal(err)
		}
	}
	unreachable(t, hs[0], "host2", "host3")
	a := attachWorkload(t, hs[0], "a")

	killRouter(t, hs[0])
	do(t, hs[0], "launch")
	b := attachWorkload(t, hs[0], "b")
	a.eventuallyPings(t, b.addr, 2)
	says(t, hs[0], 10*time.Second, []string{"status"}, "Status: ready")
	says(t, hs[0], 10*time.Second, []string{"status", "ipam"}, "(2 active)", "- unreachable!")
}

// unreachable waits until a host reports each of the named hosts as unreachable.
func unreachable(t *testing.T, h *netlab.Host, names ...string) {
	t.Helper()
	eventually(t, 30*time.Second, h.Name()+" reports them as unreachable", func() error {
		out, stderr, err := h.Run(weft, "status", "ipam")
		if err != nil {
			return fmt.Errorf("%w: %s", err, stderr)
		}
		for _, name := range names {
			if !slices.ContainsFunc(strings.Split(out, "\n"), func(l string) bool {
				return strings.Contains(l, "("+name+")") && strings.Contains(l, "- unreachable!")
			}) {
				return fmt.Errorf("%s is not unreachable in:\n%s", name, out)
			}
		}
		return nil
	})
}
