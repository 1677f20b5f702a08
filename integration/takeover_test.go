package integration

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// In TestSuspendedHost, a host's address space is taken over while it is suspended. It resumes while partitioned, and
// allocates an address that is in use elsewhere. When the hosts meet, the owner keeps it, and status prints the repair.
func TestSuspendedHost(t *testing.T) {
	netlab.Require(t, "busybox")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs)
	waitPeers(t, hs...)
	suspended := hs[1]
	had := attachWorkload(t, suspended, "had")
	next, err := suspended.Workload("next")
	if err != nil {
		t.Fatal(err)
	}
	container := "netns:" + next.NetNSPath()
	promised := do(t, suspended, "attach", container)
	// The address stays reserved for this container for a while.
	do(t, suspended, "detach", container)

	pids := []int{routerPID(t, suspended)}
	// The kernel device cannot be paused separately.
	if device := devicePID(t, suspended); device != 0 {
		pids = append(pids, device)
	}
	for _, pid := range pids {
		// A second SIGCONT is harmless.
		t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGCONT) })
		if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
	}
	slept := time.Now().Add(32 * time.Second)

	says(t, hs[0], 30*time.Second, []string{"status", "ipam"}, "host2)", "- unreachable!")
	do(t, hs[0], "rmpeer", "--force", "host2")
	rival, err := hs[0].Workload("rival")
	if err != nil {
		t.Fatal(err)
	}
	do(t, hs[0], "attach", "ip:"+promised+"/12", "netns:"+rival.NetNSPath())
	other := attachWorkload(t, hs[0], "other")
	repeatUntil(slept, func() { other.losesNoPing(t, promised, 1) })

	if err := lab.Cut(hs[0], suspended); err != nil {
		t.Fatal(err)
	}
	for _, pid := range pids {
		if err := syscall.Kill(pid, syscall.SIGCONT); err != nil {
			t.Fatal(err)
		}
	}
	if got := do(t, suspended, "attach", container); got != promised {
		t.Fatalf("the host allocated %s, want its first free address, %s", got, promised)
	}
	refused(t, suspended, []string{"rmpeer", "--force", "host1"}, "no other host has confirmed")

	if err := lab.Heal(hs[0], suspended); err != nil {
		t.Fatal(err)
	}
	lost := "its address " + promised + " belongs to "
	repair := hintFor(t, suspended, "weft status", lost, "weft attach")
	other.eventuallyPings(t, promised, 2)

	out, stderr, err := script(suspended, repair)
	if err != nil {
		t.Fatalf("%s: %v\n%s", repair, err, stderr)
	}
	w := &workload{Workload: next, host: suspended, container: container, addr: strings.Fields(out)[0]}
	stopsReporting(t, suspended, "weft status", lost)
	if w.addr == promised || w.addr == had.addr {
		t.Fatalf("the host allocated %s, which another host has taken over", w.addr)
	}
	crosses(t, other, w, 20*time.Second)
	w.eventuallyPings(t, promised, 2)
	says(t, suspended, 20*time.Second, []string{"status"}, "its address "+had.addr+" belongs to ", "took over while this host was away; try: weft attach net:")
}

// In TestJoinAfterTakeover, a host dies, is taken over, returns and learns of the takeover. More hosts then
// join, with disks so slow that they receive the takeover before they have persisted their mesh membership.
func TestJoinAfterTakeover(t *testing.T) {
	netlab.Require(t, "busybox", "strace")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "new1", "new2")
	launchMesh(t, hs[:2])
	waitPeers(t, hs[:2]...)

	if err := hs[1].Kill(); err != nil {
		t.Fatal(err)
	}
	says(t, hs[0], 30*time.Second, []string{"status", "ipam"}, "host2)", "- unreachable!")
	do(t, hs[0], "rmpeer", "--force", "host2")
	do(t, hs[1], "launch")
	// Once the host has new address space, it has learnt of the takeover.
	do(t, hs[1], "prime")
	all := []*workload{attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")}

	token := do(t, hs[0], "token")
	launches := map[*netlab.Host]*netlab.Proc{}
	for _, h := range hs[2:] {
		if err := h.WriteFile("/run/token", []byte(token), 0o600); err != nil {
			t.Fatal(err)
		}
		p, err := h.Start("launch", "strace", "-f", "-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_enter=100000", "-o", "/dev/null",
			weft, "launch", "--token-file", "/run/token", hs[0].Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		launches[h] = p
	}
	for _, h := range hs[2:] {
		eventually(t, 30*time.Second, h.Name()+" is a member", func() error {
			switch log := launches[h].Log(); {
			case strings.Contains(log, "weft: error: "):
				t.Fatalf("weft launch failed:\n%s", log)
			case !strings.Contains(log, "weft is running"):
				return fmt.Errorf("launch printed %q", log)
			}
			return nil
		})
		do(t, h, "prime")
		all = append(all, attachWorkload(t, h, "of-"+h.Name()))
	}

	waitPeers(t, hs...)
	allReach(t, all...)
}
