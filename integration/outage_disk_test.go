package integration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// fillDisk fills a host's disk completely, and returns a function that frees the space again.
func fillDisk(t *testing.T, h *netlab.Host) (room func()) {
	t.Helper()
	const fill = "mount -o remount,size=1m /var/lib/weft && { cat /dev/zero >/var/lib/weft/filler 2>/dev/null; test -s /var/lib/weft/filler; }"
	if out, stderr, err := h.Run("sh", "-c", fill); err != nil {
		t.Fatalf("%s: %v\n%s%s", fill, err, out, stderr)
	}
	return func() {
		t.Helper()
		if out, stderr, err := h.Run("rm", "/var/lib/weft/filler"); err != nil {
			t.Fatalf("free the disk: %v\n%s%s", err, out, stderr)
		}
	}
}

// TestDiskFull checks that an allocation that cannot be persisted fails with a clear error, while everything else
// keeps working.
func TestDiskFull(t *testing.T) {
	netlab.Require(t, "busybox")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs)
	waitPeers(t, hs...)
	h := hs[0]
	a, b := attachWorkload(t, h, "a"), attachWorkload(t, hs[1], "b")
	room := fillDisk(t, h)

	// The state file has some free pages, so allocations succeed until those are used up. Record them.
	given := map[string]string{a.addr: "a", b.addr: "b"}
	attach := func(w *netlab.Workload) error {
		t.Helper()
		out, stderr, err := h.Run(weft, "attach", "netns:"+w.NetNSPath())
		if err != nil {
			return fmt.Errorf("%w: %s", err, stderr)
		}
		addr := strings.TrimSpace(out)
		if given[addr] != "" {
			t.Fatalf("%s was allocated to both %s and %s", addr, given[addr], w.Name())
		}
		given[addr] = w.Name()
		return nil
	}

	var w *netlab.Workload // the first workload whose allocation fails
	tried := 0
	useUp := func() {
		t.Helper()
		for err := error(nil); err == nil; tried++ {
			if tried == 400 {
				t.Fatal("allocations keep succeeding on a full disk")
			}
			if w, err = h.Workload(fmt.Sprintf("w%d", tried)); err != nil {
				t.Fatal(err)
			}
			err = attach(w)
		}
	}

	useUp()
	nothing := func() {
		t.Helper()
		ns := "netns:" + w.NetNSPath()
		refused(t, h, []string{"attach", ns}, "no space left on device", "free some disk space")
		refused(t, h, []string{"attach", "ip:10.32.200.1/24", ns}, "no space left on device", "free some disk space")
		if out, _, _ := w.Run("ip", "-4", "addr"); strings.Contains(out, "10.") {
			t.Errorf("the workload has an address although attach failed:\n%s", out)
		}
		if out := do(t, h, "ps"); strings.Contains(out, ns) || strings.Contains(out, "10.32.200.1") {
			t.Errorf("weft ps lists the failed attachment:\n%s", out)
		}
		a.losesNoPing(t, b.addr, 3)
	}
	nothing()

	// A grant of address space must be durable: the requesting host either waits or keeps the space permanently.
	c, err := hs[1].Workload("c")
	if err != nil {
		t.Fatal(err)
	}
	// This subnet is in the first host's address space.
	request, err := hs[1].Start("asks", weft, "attach", "net:10.33.7.0/24", "netns:"+c.NetNSPath())
	if err != nil {
		t.Fatal(err)
	}

	killRouter(t, h)
	a.losesNoPing(t, b.addr, 3)

	// Startup also writes to the disk, and succeeds with a little free space.
	inDisk := func(cmd string) {
		t.Helper()
		if out, stderr, err := h.Run("sh", "-c", cmd); err != nil {
			t.Fatalf("%s: %v\n%s%s", cmd, err, out, stderr)
		}
	}
	inDisk("truncate -s -128K /var/lib/weft/filler")
	do(t, h, "launch")
	inDisk("cat /dev/zero >>/var/lib/weft/filler 2>/dev/null; true")
	useUp()
	nothing()

	room()
	eventually(t, 20*time.Second, "attach succeeds once the disk has space", func() error { return attach(w) })
	ended(t, "the other host's attach", request)
	got := lastLine(request.Log())
	if !strings.HasPrefix(got, "10.33.7.") {
		t.Fatalf("the other host's attach printed %q", got)
	}
	if out, stderr, err := h.Run(weft, "attach", "ip:"+got+"/24", "netns:"+w.NetNSPath()); err == nil {
		t.Errorf("%s was allocated twice: %s%s", got, out, stderr)
	}
}

// TestFsyncFailure checks that a change whose fsync fails is not applied. If the outcome is unknown, the
// router exits with a code that makes a service manager restart it. The next router uses the state on disk, and no
// address is allocated twice.
func TestFsyncFailure(t *testing.T) {
	netlab.Require(t, "busybox", "strace")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	const unit = `until "$0" launch --foreground --resume; do echo "ended with $?"; done`
	h := hs[0]

	// Launch manually at first, and then through a service manager.
	do(t, h, "launch")
	token := do(t, h, "token")
	killRouter(t, h)
	manager, err := h.Start("unit", "sh", "-c", unit, weft)
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, 20*time.Second, "the router is running", func() error {
		_, stderr, err := h.Run(weft, "status")
		if err != nil {
			return fmt.Errorf("%w: %s", err, stderr)
		}
		return nil
	})

	join(t, hs[1], token, h.Addr().String())
	waitPeers(t, hs...)
	do(t, h, "prime")
	a, b := attachWorkload(t, h, "a"), attachWorkload(t, hs[1], "b")
	all := []*netlab.Workload{a.Workload, b.Workload}
	holds := map[string]string{a.container: a.addr, b.container: b.addr}
	// The next router must know its peer to keep the tunnel.
	awaitWrites(t, h)

	// Each change needs two syncs. Which of them fails depends on how the router's threads are scheduled. The fsync
	// that tries to recover from a failure of the second one always fails.
	pid := routerPID(t, h)
	tracer, err := h.Start("strace", "strace", "-f", "-e", "trace=fsync,fdatasync", "-e", "inject=fdatasync:error=EIO:when=2+2", "-e", "inject=fsync:error=EIO",
		"-o", "/dev/null", "-p", fmt.Sprint(pid))
	if err != nil {
		t.Fatal(err)
	}

	for i := 0; !strings.Contains(manager.Log(), "ended with"); i++ {
		if i == 200 {
			t.Fatal("the router keeps running although its syncs fail")
		}
		w, err := h.Workload(fmt.Sprintf("w%d", i))
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, w)
		ns := "netns:" + w.NetNSPath()
		out, stderr, err := h.Run(weft, "attach", ns)
		switch {
		case err == nil:
			holds[ns] = strings.TrimSpace(out)
		case strings.Contains(stderr, "the outcome of a write is unknown"):
		case strings.Contains(stderr, "input/output error"):
			holds[ns] = nothing
		}
	}

	ended(t, "strace", tracer)
	log := manager.Log()
	for _, want := range []string{"weft: error: the router is exiting because of a disk failure; its tunnels stay up: the outcome of a write is unknown", "input/output error",
		"weft: hint: check the kernel log (`dmesg`)", "ended with 1\n"} {
		if !strings.Contains(log, want) {
			t.Errorf("%q is missing in\n%s", want, tail(log, 4000))
		}
	}
	a.losesNoPing(t, b.addr, 3)

	eventually(t, 20*time.Second, "the next router is running", func() error {
		if now := routerPID(t, h); now == pid {
			return fmt.Errorf("process %d", pid)
		}
		_, stderr, err := h.Run(weft, "prime")
		if err != nil {
			return fmt.Errorf("%w: %s", err, stderr)
		}
		return nil
	})
	for i, h := range hs {
		all = append(all, attachWorkload(t, h, fmt.Sprint("later", i)).Workload)
	}
	eventually(t, 10*time.Second, "the state matches the replies, and no address is duplicated", func() error { return sameAsAnswered(hs, all, holds) })

	do(t, h, "stop")
	ended(t, "the unit", manager)
}
