package attach

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"weft/dev/testenv"
	"weft/host/netns"
)

const mainThreadEnds = "WEFT_TEST_MAIN_THREAD_ENDS"

// init implements the process that TestNamespaceOutlivesMainThread starts. Its main thread exits, and the other threads
// wait for the end of its input.
func init() {
	if os.Getenv(mainThreadEnds) == "" {
		return
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()
	_, _, _ = unix.Syscall(unix.SYS_EXIT, 0, 0, 0)
}

// A process and its namespace stay alive if its main thread has exited while others are running, but
// /proc/PID/ns is then empty.
func TestNamespaceOutlivesMainThread(t *testing.T) {
	testenv.NeedRoot(t)
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), mainThreadEnds+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET}
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = cmd.Wait() }()
	defer in.Close()

	a := &attachment{NetNS: pidNetNS(cmd.Process.Pid)}
	until(t, "the main thread has ended", func() bool {
		_, err := netns.ID(a.NetNS)
		return errors.Is(err, fs.ErrNotExist)
	})
	threads, err := filepath.Glob(filepath.Dir(filepath.Dir(a.NetNS)) + "/task/*/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range threads {
		if a.NSID, err = netns.ID(path); err == nil {
			break
		}
	}
	if !isNamespaceAlive(a) {
		t.Errorf("the process was considered dead; threads %v", threads)
	}

	other := *a
	if other.NSID, err = netns.ID("/proc/self/ns/net"); err != nil || isNamespaceAlive(&other) {
		t.Errorf("a different namespace was accepted as the same (%v)", err)
	}

	in.Close()
	until(t, "its end is seen", func() bool { return !isNamespaceAlive(a) })
}
