package integration

import (
	"strings"
	"sync"
	"testing"
	"time"

	"weft/internal/netlab"
)

// Hosts that were launched separately with the same password merge into one mesh with `weft connect`, even if two
// connect to each other concurrently. A host that was launched with a different range keeps its own mesh.
func TestLoneHostsConnect(t *testing.T) {
	lab := newLab(t)
	netlab.Require(t, "busybox")
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3", "other")
	for i, h := range hs {
		if err := h.WriteFile("/run/password", []byte(password), 0o600); err != nil {
			t.Fatal(err)
		}
		args := []string{"launch", "--password-file", "/run/password"}
		if i == 3 {
			args = append(args, "--ipalloc-range", "10.99.0.0/16")
		}
		do(t, h, args...)
	}

	var both sync.WaitGroup
	for i := range 2 {
		both.Go(func() {
			if _, stderr, err := hs[i].Run(weft, "connect", hs[1-i].Name()); err != nil {
				t.Errorf("%s: weft connect: %v\n%s", hs[i].Name(), err, stderr)
			}
		})
	}
	both.Wait()
	waitPeers(t, hs[:2]...)
	a := attachWorkload(t, hs[0], "a")

	// This address is outside the range, so it does not prevent the merge.
	do(t, hs[2], "attach", "ip:192.0.2.7/24", "netns:"+boxOn(t, hs[2]))
	if _, stderr, err := hs[2].Run(weft, "connect", "host1"); err != nil || strings.Contains(stderr, "warning") {
		t.Fatalf("weft connect: %v; want success without a warning\n%s", err, stderr)
	}
	crosses(t, a, attachWorkload(t, hs[2], "c"), 20*time.Second)

	killRouter(t, hs[2])
	do(t, hs[2], "launch", "--password-file", "/run/password")
	waitPeers(t, hs[:3]...)
	if out := do(t, hs[2], "ps"); !strings.Contains(out, "192.0.2.7/24") {
		t.Errorf("the address outside the range is lost:\n%s", out)
	}

	if _, stderr, err := hs[3].Run(weft, "connect", "host1"); err != nil || !strings.Contains(stderr, "weft reset") {
		t.Errorf("weft connect with another range: %v\n%s", err, stderr)
	}
	if w := attachWorkload(t, hs[3], "o"); !strings.HasPrefix(w.addr, "10.99.") {
		t.Errorf("the host abandoned its own range: %s", w.addr)
	}
}

// A lone host with a pending `weft connect` restarts its router when its last workload is detached. A stop or reset
// that arrives at that moment must also stop the new router.
func TestStopAndResetDuringRestart(t *testing.T) {
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	launchWithWorkload := func(h *netlab.Host) {
		t.Helper()
		do(t, h, "launch", "--password-file", "/run/password")
		do(t, h, "attach", "netns:/run/netns/box")
	}
	for _, h := range hs {
		if err := h.WriteFile("/run/password", []byte(password), 0o600); err != nil {
			t.Fatal(err)
		}
		boxOn(t, h)
	}
	launchWithWorkload(hs[1])

	for _, command := range []string{"reset --force", "stop"} {
		launchWithWorkload(hs[0])
		do(t, hs[0], "connect", "host2")
		script := weft + " detach netns:/run/netns/box; " + weft + " " + command
		if _, stderr, err := hs[0].Run("sh", "-c", script); err != nil {
			t.Fatalf("weft %s: %v\n%s", command, err, stderr)
		}
		nothingRuns(t, hs[0])
	}
	do(t, hs[0], "launch", "--resume")
}
