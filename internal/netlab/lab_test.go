package netlab

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) {
	if os.Getenv("NETLAB_CRASH") != "" {
		crash()
		return
	}
	if os.Geteuid() == 0 {
		if err := Sweep(); err != nil {
			slog.Error("sweep", "err", err)
		}
	}
	goleak.VerifyTestMain(m)
}

// newLab creates a lab that is closed when the test ends, and prints diagnostics if it fails.
func newLab(t *testing.T) *Lab {
	t.Helper()
	Require(t, "root", "busybox", "ip", "nsenter")
	lab, err := New(Options{Name: t.Name(), Log: slog.New(slog.NewTextHandler(t.Output(), nil))})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() {
		if t.Failed() {
			for name, text := range lab.Logs() {
				t.Logf("log of %s:\n%s", name, text)
			}
		}
		if err := lab.Close(); err != nil {
			t.Error(err)
		}
	})
	return lab
}

func newHost(t *testing.T, lab *Lab, name string) *Host {
	t.Helper()
	h, err := lab.Host(name, HostOptions{})
	if err != nil {
		t.Fatal(err)
	}
	return h
}

func run(t *testing.T, p interface {
	Run(args ...string) (string, string, error)
}, args ...string) string {
	t.Helper()
	out, _, err := p.Run(args...)
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(out)
}

// pings reports whether a reply arrives within the given number of seconds.
func pings(from *Host, to *Host, seconds int) bool {
	_, _, err := from.Run("busybox", "ping", "-c", "1", "-W", strconv.Itoa(seconds), to.Addr().String())
	return err == nil
}

func TestTwoHostsPing(t *testing.T) {
	start := time.Now()
	lab := newLab(t)
	a, b := newHost(t, lab, "host1"), newHost(t, lab, "host2")
	t.Logf("two hosts made in %v", time.Since(start))

	run(t, a, "busybox", "ping", "-c", "1", "-W", "60", "host2")
	run(t, b, "busybox", "ping", "-c", "1", "-W", "60", a.Addr().String())
	if got := run(t, a, "hostname"); got != "host1" {
		t.Errorf("hostname = %q, want host1", got)
	}
	for _, cmd := range []string{"cat /etc/machine-id", "cat /etc/hostname"} {
		if x, y := run(t, a, "sh", "-c", cmd), run(t, b, "sh", "-c", cmd); x == y {
			t.Errorf("%s says %q on both hosts", cmd, x)
		}
	}
	if got := run(t, a, "ls", "/sys/class/net"); !strings.Contains(got, "eth0") {
		t.Errorf("/sys shows the links %q", got)
	}

	// A host's files are private to it.
	const file = "/etc/weft-netlab-test"
	if err := a.WriteFile(file, []byte("a"), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := b.ReadFile(file); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the other host reads it: %v", err)
	}
	if _, err := os.Stat(file); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the machine has it: %v", err)
	}

	out, err := exec.Command("sh", "-c", a.Enter()+" hostname").Output()
	if string(out) != "host1\n" || err != nil {
		t.Errorf("entered by hand, hostname is %q, %v", out, err)
	}
}

func TestPartitionAndHeal(t *testing.T) {
	t.Parallel()
	lab := newLab(t)
	a, b, c := newHost(t, lab, "a"), newHost(t, lab, "b"), newHost(t, lab, "c")
	if !pings(a, b, 5) || !pings(a, c, 5) {
		t.Fatal("no way at the start")
	}

	check := func(what string, err error, ab bool) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		patience := 5
		if !ab {
			patience = 1
		}
		if pings(a, b, patience) != ab {
			t.Errorf("%s: a pings b: %v, want %v", what, !ab, ab)
		}
		if !pings(a, c, 5) {
			t.Errorf("%s: a no longer pings c", what)
		}
	}

	check("cut", lab.Cut(a, b), false)
	check("healed", lab.Heal(b, a), true)
	check("cut one way", lab.CutOneWay(b, a), false)

	// Packets from a arrive at b, and only the replies are dropped.
	heard, err := b.Capture(CaptureOptions{})
	if err != nil {
		t.Fatal(err)
	}
	pings(a, b, 1)
	if n := heard.Stop().Frames[ICMP]; n != 2 { // request and reply
		t.Errorf("b's cable carried %d ICMP frames, want 2", n)
	}

	check("healed", lab.Heal(a, b), true)
	if lab.Cut(a, a) == nil {
		t.Error("a was cut off itself")
	}
}

func TestMove(t *testing.T) {
	t.Parallel()
	lab := newLab(t)
	a, b := newHost(t, lab, "host1"), newHost(t, lab, "host2")
	old, to := b.Addr(), netip.MustParseAddr("192.168.48.99")

	if err := b.Move(to); err != nil {
		t.Fatal(err)
	}
	if b.Addr() != to {
		t.Errorf("it is at %v", b.Addr())
	}
	if !pings(a, b, 5) || !pings(b, a, 5) {
		t.Error("no way to its new address, or from it")
	}
	run(t, a, "busybox", "ping", "-c", "1", "-W", "60", "host2")
	if _, _, err := a.Run("busybox", "ping", "-c", "1", "-W", "1", old.String()); err == nil {
		t.Error("its old address still answers")
	}
}

func TestWorkload(t *testing.T) {
	t.Parallel()
	lab := newLab(t)
	host := newHost(t, lab, "host1")
	w, err := host.Workload("web")
	if err != nil {
		t.Fatal(err)
	}

	if got := run(t, w, "hostname"); got != "web" {
		t.Errorf("hostname = %q, want web", got)
	}
	if got := run(t, w, "ls", "/sys/class/net"); got != "lo" {
		t.Errorf("the workload has the links %q", got)
	}

	if err := w.SetResolvConf("nameserver 169.254.53.1\n"); err != nil {
		t.Fatal(err)
	}
	if got := run(t, w, "cat", "/etc/resolv.conf"); got != "nameserver 169.254.53.1" {
		t.Errorf("resolv.conf is %q", got)
	}
	if got := run(t, host, "cat", "/etc/resolv.conf"); strings.Contains(got, "169.254") {
		t.Errorf("the host's resolv.conf is %q", got)
	}

	// Inside the host, the path refers to the workload's namespace.
	inside := run(t, w, "readlink", "/proc/self/ns/net")
	if got := run(t, host, "nsenter", "--net="+w.NetNSPath(), "readlink", "/proc/self/ns/net"); got != inside {
		t.Errorf("%s is %s, want %s", w.NetNSPath(), got, inside)
	}

	// A host's link can be moved into a workload, and is destroyed with it, even if another workload
	// was created in the meantime.
	run(t, host, "ip", "link", "add", "v0", "type", "veth", "peer", "name", "v1")
	run(t, host, "ip", "link", "set", "v1", "netns", "web")
	other, err := host.Workload("db")
	if err != nil {
		t.Fatal(err)
	}
	p, err := w.Start("server", "sleep", "1000")
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(w.Close(), w.Close()); err != nil {
		t.Fatal(err)
	}
	if p.Wait() == nil {
		t.Error("the workload's process ended well")
	}
	waitFor(t, "the workload's link to go", func() bool {
		_, _, err := host.Run("ip", "link", "show", "v0")
		return err != nil
	})

	if _, err := host.Workload("db"); err == nil {
		t.Error("two workloads have one name")
	}
	run(t, other, "true")
}

func waitFor(t *testing.T, what string, done func() bool) {
	t.Helper()
	limit := time.After(time.Minute)
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for !done() {
		select {
		case <-limit:
			t.Fatalf("waited in vain for %s", what)
		case <-tick.C:
		}
	}
}

func TestCommands(t *testing.T) {
	lab := newLab(t)
	host := newHost(t, lab, "host1")

	// A daemon that keeps the output open does not block Run.
	out, _, err := host.Run("sh", "-c", "sleep 1000 & echo started")
	if out != "started\n" || err != nil {
		t.Errorf("Run = %q, %v; want started", out, err)
	}

	_, _, err = host.Run("sh", "-c", "echo reason >&2; exit 3")
	if err == nil || !strings.Contains(err.Error(), "on host1: exit status 3: reason") {
		t.Errorf("a failed command's error is %v", err)
	}

	proc, err := host.Start("talker", "sh", "-c", "echo one; echo two >&2; exec sleep 1000")
	if err != nil {
		t.Fatal(err)
	}
	waitFor(t, "output", func() bool { return proc.Log() == "one\ntwo\n" })
	if got := lab.Logs()["host1.talker"]; got != "one\ntwo\n" {
		t.Errorf("the lab's log is %q", got)
	}
	if got := lab.Logs()["host1.commands"]; !strings.Contains(got, "exit 3\nreason\n(exit status 3)") {
		t.Errorf("the log of commands is %q", got)
	}

	if err := host.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := proc.Wait(); err == nil || !strings.Contains(err.Error(), "killed") {
		t.Errorf("a killed host's process ended with %v", err)
	}

	// The host can be used again.
	run(t, host, "true")
	cmd := host.Command(t.Context(), "cat")
	cmd.Stdin = strings.NewReader("through")
	if b, err := cmd.CombinedOutput(); string(b) != "through" || err != nil {
		t.Errorf("cat printed %q, %v; want its input", b, err)
	}
}

func TestManyHosts(t *testing.T) {
	lab := newLab(t)
	start := time.Now()
	const n = 12
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			if _, err := lab.Host(fmt.Sprintf("h%d", i), HostOptions{Addr6: netip.MustParsePrefix(fmt.Sprintf("fd48::%d/64", i+1))}); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	t.Logf("a host took %v", time.Since(start)/n)

	hosts := lab.Hosts()
	if len(hosts) != n {
		t.Fatalf("the lab has %d hosts, want %d", len(hosts), n)
	}
	if !pings(hosts[0], hosts[n-1], 5) {
		t.Error("no way from the first to the last")
	}
	run(t, hosts[0], "busybox", "ping", "-c", "1", "-W", "60", "fd48::1")

	if _, err := lab.Host("h3", HostOptions{}); err == nil {
		t.Error("two hosts have one name")
	}
	if _, err := lab.Host("No Name", HostOptions{}); err == nil {
		t.Error("a name with a blank was taken")
	}
}

func TestClosedLab(t *testing.T) {
	lab := newLab(t)
	h := newHost(t, lab, "host1")
	if err := errors.Join(lab.Close(), lab.Close()); err != nil {
		t.Fatal(err)
	}

	if _, err := lab.Host("host2", HostOptions{}); !errors.Is(err, os.ErrClosed) {
		t.Errorf("Host on a closed lab = %v, want os.ErrClosed", err)
	}
	if _, _, err := h.Run("true"); err == nil {
		t.Error("Run succeeded on a closed lab")
	}
	if _, err := h.Start("x", "true"); err == nil {
		t.Error("Start succeeded on a closed lab")
	}
	if _, err := os.Stat(lab.Dir()); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the lab's directory: %v", err)
	}
}
