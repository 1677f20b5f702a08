package attach

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"weft/host/netns"
)

func TestProcessesIn(t *testing.T) {
	own, err := netns.ID(pidNetNS(os.Getpid()))
	if err != nil {
		t.Fatal(err)
	}
	if got := processesIn(own); !slices.Contains(got, os.Getpid()) {
		t.Errorf("the processes in %s are %v, want %d among them", own, got, os.Getpid())
	}

	device, inode, _ := strings.Cut(own, ":")
	for _, other := range []string{"", device + ":1", device + "0:" + inode, own[:len(own)-1], own + "0"} {
		if got := processesIn(other); len(got) > 0 {
			t.Errorf("the processes in %q are %v, want none", other, got)
		}
	}
}

// startInNamespaces starts a process with new namespaces of these kinds, and returns its PID and network namespace.
func startInNamespaces(t *testing.T, kinds uintptr) (pid int, nsid string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "sleep", "600")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: kinds | syscall.CLONE_NEWUSER}
	if err := cmd.Start(); err != nil {
		t.Skipf("cannot create namespaces: %v", err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })

	nsid, err := netns.ID(pidNetNS(cmd.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	return cmd.Process.Pid, nsid
}

// An attachment is only a hint, because its PID and the ID of its namespace may have been reused.
func TestLikelyContainerIn(t *testing.T) {
	first, nsid := startInNamespaces(t, syscall.CLONE_NEWNET|syscall.CLONE_NEWPID)
	elsewhere, _ := startInNamespaces(t, syscall.CLONE_NEWNET|syscall.CLONE_NEWPID)
	notFirst, sharedPIDs := startInNamespaces(t, syscall.CLONE_NEWNET)

	for name, tc := range map[string]struct {
		nsid  string
		hints []int
		want  int
	}{
		"the attached process":       {nsid, []int{first}, first},
		"a PID that has been reused": {nsid, []int{elsewhere, first}, first},
		"no first process":           {sharedPIDs, []int{notFirst}, 0},
	} {
		var attached []*attachment
		for _, pid := range tc.hints {
			attached = append(attached, &attachment{Key: "stale", NSID: tc.nsid, NetNS: pidNetNS(pid)})
		}
		if key, pid := likelyContainerIn(tc.nsid, attached); pid != tc.want || key == "stale" {
			t.Errorf("%s: found the process %d of %q, want %d", name, pid, key, tc.want)
		}
	}
}
