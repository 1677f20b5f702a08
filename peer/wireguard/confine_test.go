package wireguard

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// needNoCgo skips the test in a binary that cannot change the privileges of all its threads.
func needNoCgo(t *testing.T) {
	t.Helper()
	if _, _, errno := syscall.AllThreadsSyscall(unix.SYS_GETPID, 0, 0, 0); errno != 0 {
		t.Skip("needs CGO_ENABLED=0")
	}
}

// openConfined opens a device whose process is told to give up root.
func (h *testHost) openConfined() *Device {
	h.t.Helper()
	opts := h.options()
	// A device inherits only a few variables, and dev/guards removes a guard through this one.
	const guard = "WEFT_WITHOUT_GUARD"
	opts.Executable = slices.Concat([]string{"env", guard + "=" + os.Getenv(guard)}, opts.Executable,
		[]string{"--confine", "--version", "1.2.3"})
	dev, err := h.try(opts)
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(func() { dev.Close() })
	return dev
}

// dropEffective takes a capability from the host's thread. The programs that the thread starts still get it.
func (h *testHost) dropEffective(capability int) {
	h.t.Helper()
	h.must("drop a capability", func() error {
		header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
		var sets [2]unix.CapUserData
		if err := unix.Capget(&header, &sets[0]); err != nil {
			return err
		}
		sets[0].Effective &^= 1 << capability
		return unix.Capset(&header, &sets[0])
	})
}

// wantStatus checks that every thread of a process has these lines in its status, with single spaces between words.
func wantStatus(t *testing.T, pid int, lines ...string) {
	t.Helper()
	files, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
	if err != nil || len(files) < 2 {
		t.Fatalf("the threads of process %d are %v, %v; want several", pid, files, err)
	}

	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}

		found := map[string]bool{}
		for line := range strings.Lines(string(text)) {
			found[strings.Join(strings.Fields(line), " ")] = true
		}
		for _, line := range lines {
			if !found[line] {
				t.Fatalf("%s lacks %q:\n%s", file, line, text)
			}
		}
	}
}

// A confined device of either kind still binds a low port and carries traffic, and its removal leaves no file.
func TestConfinedDevice(t *testing.T) {
	needNoCgo(t)
	t.Parallel()
	a, b := newPair(t)
	b.kind = WireGuardGo

	hosts := []*testHost{a, b}
	for _, h := range hosts {
		// A supplementary group, such as docker, must not reach the device. This call changes only the host's thread.
		h.must("join a group", func() error { return unix.Setgroups([]int{999}) })
		h.openConfined()

		pid, version := FindProcess(h.runDir)
		if version != "1.2.3" {
			t.Errorf("the version of %s is %q, want 1.2.3", h.name, version)
		}
		wantStatus(t, pid, "Uid: 65529 65529 65529 65529", "Gid: 65529 65529 65529 65529", "Groups:", "NoNewPrivs: 1",
			"CapPrm: 0000000000001400", "CapEff: 0000000000001400", "CapInh: 0000000000000000")
	}

	connect(t, a, b)
	load(t, a, b)()

	for _, h := range hosts {
		opts := h.options()
		opts.ListenPort = 443
		dev, err := h.try(opts)
		if err != nil {
			t.Fatalf("move %s to port 443: %v", h.name, err)
		}
		h.must("remove", func() error { return dev.Remove(t.Context()) })
		h.wantNoFiles()
	}
}

func (h *testHost) wantNoFiles() {
	h.t.Helper()
	for _, path := range []string{socketDir, pidPath(h.runDir)} {
		if err := h.do(func() error { _, err := os.Stat(path); return err }); !os.IsNotExist(err) {
			h.t.Errorf("Stat(%s) on %s = %v, want os.ErrNotExist", path, h.name, err)
		}
	}
}

// A device that cannot give up root runs anyway, and logs why.
func TestDeviceRemainsRoot(t *testing.T) {
	t.Parallel()
	a, b := newPair(t)
	a.must("drop CAP_SETUID", func() error { return unix.Prctl(unix.PR_CAPBSET_DROP, unix.CAP_SETUID, 0, 0, 0) })
	a.openConfined()
	wantStatus(t, mustProcess(t, a).pid, "Uid: 0 0 0 0")
	if log, err := os.ReadFile(logPath(a.runDir)); !strings.Contains(string(log), "cannot give up root") {
		t.Errorf("the log does not say that the process remains root: %v\n%s", err, log)
	}

	connect(t, a, b)
	load(t, a, b)()
}

// Without CAP_KILL, as under the unit of 0.15.0, the router ends a confined device by deleting its interface.
func TestRemoveConfinedDeviceWithoutCapKill(t *testing.T) {
	needNoCgo(t)
	t.Parallel()
	h := newHost(t, "a")
	dev := h.openConfined()
	proc := mustProcess(t, h)

	h.dropEffective(unix.CAP_KILL)
	h.must("remove", func() error { return dev.Remove(t.Context()) })
	if proc.isAlive() {
		t.Error("the device process is still running")
	}
	h.wantNoFiles()
}

// A canceled start does not wait for a confined process that it cannot kill.
func TestCancelStartWithoutCapKill(t *testing.T) {
	needNoCgo(t)
	t.Parallel()
	h := newHost(t, "a")
	opts := h.options()
	opts.Executable = []string{opts.Executable[0], "hang", "--confine"}
	h.dropEffective(unix.CAP_KILL)

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	result := make(chan error, 1)
	go func() { result <- h.do(func() error { _, err := Open(ctx, opts); return err }) }()

	var pid int
	eventually(t, "the process has given up root", func() bool {
		log, _ := os.ReadFile(logPath(h.runDir))
		_, err := fmt.Sscanf(string(log), "process %d hangs\n", &pid)
		return err == nil
	})
	defer func() {
		unix.Kill(pid, unix.SIGKILL)
		unix.Wait4(pid, nil, 0, nil)
	}()
	wantStatus(t, pid, "Uid: 65529 65529 65529 65529")

	cancel()
	eventually(t, "Open returns", func() bool { return len(result) > 0 })
	mustHint(t, <-result, "it is not ready: context canceled", "")
}
