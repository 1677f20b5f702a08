package integration

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// TestPausedProcesses suspends a host's processes, as a debugger, a full disk or memory pressure might. When they
// resume, all their timers fire before they have read the packets that arrived in the meantime.
func TestPausedProcesses(t *testing.T) {
	netlab.Require(t, "root", "busybox", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	launchMesh(t, hs)
	a, b, c := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b"), attachWorkload(t, hs[2], "c")
	waitPeers(t, hs...)
	allReach(t, a, b, c)

	// failures returns how often each host has declared a peer failed.
	failures := func(t *testing.T) (n [3]int) {
		t.Helper()
		for i, h := range hs {
			log, err := h.ReadFile("/run/weft/router.log")
			if err != nil {
				t.Fatal(err)
			}
			n[i] = strings.Count(string(log), `"host is down"`)
		}
		return n
	}

	router, device := routerPID(t, hs[2]), devicePID(t, hs[2])
	stops := []struct {
		what string
		pids []int
		long time.Duration
		want int // how often each of the other hosts declares it failed
	}{
		{"the router", []int{router}, 3 * time.Second, 0},
		{"the router", []int{router}, 30 * time.Second, 0}, // its tunnel still answers pings
		{"router and device", []int{router, device}, 3 * time.Second, 0},
		{"router and device", []int{router, device}, 30 * time.Second, 1},
	}
	// The kernel device cannot be paused separately.
	if device == 0 {
		stops = stops[:2]
	}

	for i, stop := range stops {
		t.Run(fmt.Sprintf("%s for %v", stop.what, stop.long), func(t *testing.T) {
			before := failures(t)
			for _, pid := range stop.pids {
				// A second SIGCONT is harmless.
				t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
				if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
					t.Fatal(err)
				}
			}
			end := time.Now().Add(stop.long)
			if stop.want > 0 {
				for _, h := range hs[:2] {
					// On an idle machine, the names are normally hidden within 16 s.
					took := resolves(t, h, 20*time.Second, "c.weft.local")
					t.Logf("%s hides its names after %v", h.Name(), took.Round(time.Millisecond))
				}
			}
			repeatUntil(end, func() {
				a.losesNoPing(t, b.addr, 1)
				if len(stop.pids) == 1 {
					// The router is not on the datapath.
					a.losesNoPing(t, c.addr, 1)
				}
			})

			for _, pid := range stop.pids {
				if err := syscall.Kill(pid, syscall.SIGCONT); err != nil {
					t.Fatal(err)
				}
			}
			name := fmt.Sprintf("after%d.weft.local", i)
			do(t, hs[2], "dns-add", c.addr, c.container, "-h", name)
			for _, h := range hs {
				// After a pause of 30 s, the host first confirms with a peer that it still owns its addresses.
				took := resolves(t, h, 20*time.Second, "c.weft.local", c.addr)
				resolves(t, h, 20*time.Second, name, c.addr)
				t.Logf("%s resolves its names %v after it resumes", h.Name(), took.Round(time.Millisecond))
			}
			allReach(t, a, b, c)

			// This wait outlasts earlier suspicions, which time out after 4 s with three hosts.
			steady(t, 6*time.Second, hs...)
			now := failures(t)
			for i, want := range [3]int{stop.want, stop.want, 0} {
				if got := now[i] - before[i]; got != want {
					t.Errorf("%s declared a peer failed %d times, want %d", hs[i].Name(), got, want)
				}
			}
		})
	}
}
