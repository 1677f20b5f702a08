package integration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// TestStateFiles checks that an old, corrupt or possibly stale state file never causes an address to be allocated
// twice.
func TestStateFiles(t *testing.T) {
	netlab.Require(t, "busybox", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "host3")
	launchMesh(t, hs)
	waitPeers(t, hs...)
	a := attachWorkload(t, hs[0], "a")
	awaitSpace(t, keeperShare, hs[1:]...)
	h := hs[1]
	w1 := attachWorkload(t, h, "w1")

	t.Run("an older copy", func(t *testing.T) {
		killRouter(t, h)
		old, err := h.ReadFile(stateFile)
		if err != nil {
			t.Fatal(err)
		}

		do(t, h, "launch")
		do(t, h, "detach", w1.container)
		w2, err := h.Workload("w2")
		if err != nil {
			t.Fatal(err)
		}
		two := "netns:" + w2.NetNSPath()
		// The address is reallocated.
		do(t, h, "attach", w1.addr+"/12", two)

		killRouter(t, h)
		if err := h.WriteFile(stateFile, old, 0o600); err != nil {
			t.Fatal(err)
		}
		do(t, h, "launch")
		if log := routerLog(t, h); !strings.Contains(log, "older copy") {
			t.Errorf("the router does not log that the state is old:\n%s", tail(log, 2000))
		}
		do(t, h, "prime")
		if out := do(t, h, "ps"); strings.Count(out, w1.addr+"/") != 1 || !strings.Contains(out, two+" ") {
			t.Errorf("%s does not belong to the second workload alone:\n%s", w1.addr, out)
		}
		if again := do(t, h, "attach", w1.container); again == w1.addr {
			t.Errorf("%s was allocated twice", again)
		}
		if out, _, err := a.Run("busybox", "ping", "-c", "2", "-W", stretchedSeconds(2), w1.addr); err != nil {
			t.Errorf("the workload that holds the address is unreachable:\n%s", out)
		}
	})

	t.Run("a corrupt file", func(t *testing.T) {
		before := do(t, h, "ps")
		killRouter(t, h)
		b, err := h.ReadFile(stateFile)
		if err != nil {
			t.Fatal(err)
		}
		if err := h.WriteFile(stateFile, b[:10<<10], 0o600); err != nil {
			t.Fatal(err)
		}
		// Without this file, the host knows no peer.
		sh(t, h, "rm /var/lib/weft/recovery.json")
		refused(t, h, []string{"launch"}, "the state file was damaged", "set aside")

		if err := h.WriteFile(stateFile, b[:10<<10], 0o600); err != nil {
			t.Fatal(err)
		}
		do(t, h, "launch", hs[0].Addr().String())
		do(t, h, "prime")
		says(t, h, 10*time.Second, []string{"status"}, "the state file was damaged", "set aside as state.db.damaged-")
		if after := do(t, h, "ps"); after != before {
			t.Errorf("its containers had\n%s\nand have\n%s", before, after)
		}
		if out := do(t, h, "status", "ipam"); strings.Count(out, "host2)") != 1 || strings.Count(out, fmt.Sprint(" ", keeperShare, " IPs")) != 2 {
			t.Errorf("the host has not recovered its address space:\n%s", out)
		}
	})

	const loseToken, tokenIsGone = "weft stop; rm /var/lib/weft/token", "its token file is gone"
	t.Run("a lost token", func(t *testing.T) {
		before := do(t, h, "ps")
		said(t, h, loseToken)
		hintFor(t, h, "weft doctor", tokenIsGone, "weft launch")

		// A join that fails does not end the refusal.
		wrongSecret := "WEFT_PASSWORD=correct-horse-battery-staple-7 weft launch --resume " + hs[0].Addr().String()
		if out, err := outputOf(h, wrongSecret); err == nil || !strings.Contains(out, "wrong secret") {
			t.Fatalf("a launch with another secret: %v\n%s", err, out)
		}
		rejoin := hintFor(t, h, "weft launch", tokenIsGone, "weft launch")
		runHint(t, h, "echo "+do(t, hs[0], "token")+" | "+rejoin+" && weft prime")
		waitPeers(t, hs...)
		if after := do(t, h, "ps"); after != before {
			t.Errorf("its containers had\n%s\nand have\n%s", before, after)
		}
	})

	t.Run("no reachable peer", func(t *testing.T) {
		for _, other := range []*netlab.Host{hs[0], hs[2]} {
			if err := lab.Cut(h, other); err != nil {
				t.Fatal(err)
			}
		}
		if err := h.Kill(); err != nil {
			t.Fatal(err)
		}
		// As after a reboot, /run is empty.
		if _, stderr, err := h.Run("rm", "-rf", "/run/weft"); err != nil {
			t.Fatal(stderr)
		}

		do(t, h, "launch")
		attachWorkload(t, h, "w3")
		says(t, h, 10*time.Second, []string{"status"}, allocatesAlone, "Status: ready")
		do(t, h, "prime")
		refused(t, h, []string{"rmpeer", "--force", "host1"}, "no other host has confirmed")
		customize(t, h)
		followHint(t, h, "weft status", "may be stale", "weft prime")
	})

	t.Run("a lost token, and no reachable peer", func(t *testing.T) {
		said(t, h, loseToken)
		runHint(t, h, hintFor(t, h, "weft launch", tokenIsGone, "weft reset")+" && weft launch 2>&1 | grep 'created mesh'")
	})
}

func routerLog(t *testing.T, h *netlab.Host) string {
	t.Helper()
	b, err := h.ReadFile("/run/weft/router.log")
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
