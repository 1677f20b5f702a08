package host

import (
	"os"
	"os/exec"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"weft/host/netns"
)

// Working in a container's namespace must leave the process's main thread in the host's namespace. That thread never
// exits, so it would keep the namespace alive, and /proc/self/ns/net would refer to the container's.
func TestMainThreadStaysInHostNamespace(t *testing.T) {
	const key = "WEFT_TEST_NETNS"
	path := os.Getenv(key)
	// The test runs in a child process, because other tests may have used the main thread of this one.
	if path == "" {
		cmd := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$", "-test.v")
		cmd.Env = append(os.Environ(), key+"="+newSpace(t).path(), "GOMAXPROCS=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("the test failed in a child process: %v\n%s", err, out)
		}
		return
	}

	own, err := netns.ID("/proc/self/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	s, err := netns.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	inside := ""
	// With GOMAXPROCS=1, the goroutine that Run starts is next on the same thread.
	onMainThread(func() {
		err = s.Run(func() (err error) {
			inside, err = netns.ID("/proc/thread-self/ns/net")
			return err
		})
	})
	if want, werr := netns.ID(path); err != nil || werr != nil || inside != want {
		t.Errorf("it ran in %s, want %s: %v, %v", inside, want, err, werr)
	}
	if now, err := netns.ID("/proc/self/ns/net"); err != nil || now != own {
		t.Errorf("the main thread is in %s, and was in %s: %v", now, own, err)
	}
}

// onMainThread calls f on a goroutine that runs on the process's main thread. Until it gets that thread, it locks
// each thread that it does get.
func onMainThread(f func()) {
	done := make(chan struct{})
	var next func()
	next = func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		if unix.Gettid() != unix.Getpid() {
			go next()
			<-done
			return
		}
		runtime.UnlockOSThread()
		f()
		close(done)
	}
	go next()
	<-done
}
