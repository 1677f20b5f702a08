package netlab

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
)

// crash runs in a child process that is killed while it has a lab. It creates the lab, prints its contents, and waits.
func crash() {
	lab, err := New(Options{Dir: os.Getenv("NETLAB_CRASH")})
	if err == nil {
		err = fillAndTell(lab)
	}
	if err != nil {
		fmt.Println("error", err)
		os.Exit(1)
	}

	if os.Getenv("NETLAB_KEEP") != "" {
		if _, err := lab.Keep(); err != nil {
			fmt.Println("error", err)
		}
		for _, h := range lab.Hosts() {
			fmt.Println("enter", h.Enter())
		}
		fmt.Println("done")
		return
	}

	fmt.Println("done")
	select {}
}

func fillAndTell(lab *Lab) error {
	fmt.Println("id", lab.ID())
	a, err1 := lab.Host("a", HostOptions{})
	b, err2 := lab.Host("b", HostOptions{})
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	w, err := a.Workload("w")
	if err != nil {
		return err
	}

	if err := lab.Impair(a, b, Impairment{Loss: 0.01}); err != nil {
		return err
	}
	if _, err := b.Capture(CaptureOptions{}); err != nil {
		return err
	}

	// The background process has lost both the marker in its environment and its parent.
	if _, err := a.Start("one", "sh", "-c", "env -i setsid sleep 4242 & exec sleep 4242"); err != nil {
		return err
	}
	_, err = w.Start("two", "sleep", "4242")
	return err
}

// inChild runs crash in a child process and returns what it printed.
func inChild(t *testing.T, dir string, env ...string) (id string, enter []string, child *exec.Cmd) {
	t.Helper()
	child = exec.Command("/proc/self/exe")
	child.Env = append(append(os.Environ(), "NETLAB_CRASH="+dir), env...)
	out, err := child.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		child.Process.Kill()
		child.Wait()
		// Clean up, even if the test has failed.
		if err := errors.Join(Sweep(), End(id)); err != nil && !strings.Contains(err.Error(), "no lab of this ID") {
			t.Error(err)
		}
	})

	for lines := bufio.NewScanner(out); lines.Scan(); {
		word, rest, _ := strings.Cut(lines.Text(), " ")
		switch word {
		case "id":
			id = rest
		case "enter":
			enter = append(enter, rest)
		case "error":
			t.Fatalf("the child process failed: %s", rest)
		case "done":
			return id, enter, child
		}
	}
	t.Fatal("the child ended early")
	return
}

func labProcesses(t *testing.T, id string) int {
	t.Helper()
	found, err := running(record{ID: id}.mark(""))
	if err != nil {
		t.Fatal(err)
	}
	return len(found)
}

// checkNothingLeft looks for traces of a lab on the machine.
func checkNothingLeft(t *testing.T, id, dir string) {
	t.Helper()
	if n := labProcesses(t, id); n != 0 {
		t.Errorf("%d processes are left", n)
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) != 0 {
		t.Errorf("files are left: %v, %v", entries, err)
	}
	if _, err := os.Stat((record{ID: id}).path()); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Stat of the lab's record = %v, want it removed", err)
	}
	if mounts, err := os.ReadFile("/proc/self/mountinfo"); err != nil || strings.Contains(string(mounts), id) {
		t.Errorf("mounts are left: %v", err)
	}
	if dirs := cgroupDirs("/weft-netlab-" + id); len(dirs) != 0 {
		t.Errorf("cgroups are left: %v", dirs)
	}

	links, err := netlink.LinkList()
	if err != nil {
		t.Fatal(err)
	}
	for _, link := range links {
		if strings.HasPrefix(string(link.Attrs().HardwareAddr), "\x02wef") {
			t.Errorf("the link %s is left", link.Attrs().Name)
		}
	}
}

func TestSweepAfterCrash(t *testing.T) {
	Require(t, "root")
	dir := t.TempDir()
	id, _, child := inChild(t, dir)
	waitFor(t, "three processes", func() bool { return labProcesses(t, id) == 3 })

	// A lab whose owner is alive is not swept.
	if err := Sweep(); err != nil {
		t.Fatal(err)
	}
	if n := labProcesses(t, id); n != 3 {
		t.Errorf("after a sweep, the living lab has %d processes, want 3", n)
	}

	if err := child.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	child.Wait()
	if n := labProcesses(t, id); n != 3 {
		t.Errorf("the crashed lab has %d processes, want 3", n)
	}

	if err := Sweep(); err != nil {
		t.Fatal(err)
	}
	checkNothingLeft(t, id, dir)
}

func TestKeepAndEnd(t *testing.T) {
	Require(t, "root", "nsenter", "busybox")
	dir := t.TempDir()
	id, enter, child := inChild(t, dir, "NETLAB_KEEP=1")
	if err := child.Wait(); err != nil {
		t.Fatal(err)
	}

	if err := Sweep(); err != nil {
		t.Fatal(err)
	}
	if ids, err := Kept(); err != nil || !strings.Contains(strings.Join(ids, " "), id) {
		t.Errorf("Kept = %v, %v; want it to include %s", ids, err, id)
	}

	out, err := exec.Command("sh", "-c", enter[0]+" busybox ping -c 1 -W 60 b").CombinedOutput()
	if err != nil {
		t.Errorf("ping through %s failed: %v: %s", enter[0], err, out)
	}

	if err := End(id); err != nil {
		t.Fatal(err)
	}
	checkNothingLeft(t, id, dir)
	if End(id) == nil {
		t.Error("a lab ended twice")
	}
}

func TestParseRecord(t *testing.T) {
	const id = "0123456789ab"
	good := `{"id":"` + id + `","dir":"/tmp/weft-netlab-` + id + `"}`
	for text, want := range map[string]bool{
		good: true,
		strings.Replace(good, id, "0123456789ac", 1):                 false,
		`{"id":"` + id + `","dir":"/home"}`:                          false,
		`{"id":"` + id + `","dir":"weft-netlab-` + id + `"}`:         false,
		`{"id":"` + id + `","dir":"/tmp/weft-netlab-` + id + `/.."}`: false,
		`{`: false,
	} {
		var r record
		if err := parseRecord([]byte(text), id, &r); (err == nil) != want {
			t.Errorf("parseRecord(%s) = %v, want valid = %v", text, err, want)
		}
	}
}

func FuzzParseStat(f *testing.F) {
	f.Add("1234 (a) b) S 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 4711 20")
	f.Add("1 (x")
	f.Fuzz(func(t *testing.T, s string) {
		if p, alive := parseStat(1, s); alive && p.pid != 1 {
			t.Errorf("%q is alive as %+v", s, p)
		}
	})
}

// A process whose main thread has exited may have other threads that still hold its sockets.
func TestZombiesWithThreads(t *testing.T) {
	for stat, want := range map[string]bool{
		"7 (weft) S 1 7 7 0 -1 4194560 0 0 0 0 0 0 0 0 20 0 5 0 900 0 0": true,
		"7 (weft) Z 1 7 7 0 -1 4194560 0 0 0 0 0 0 0 0 20 0 5 0 900 0 0": true,
		"7 (weft) Z 1 7 7 0 -1 4194560 0 0 0 0 0 0 0 0 20 0 1 0 900 0 0": false,
		"7 (weft) X 1 7 7 0 -1 4194560 0 0 0 0 0 0 0 0 20 0 0 0 900 0 0": false,
	} {
		if p, alive := parseStat(7, stat); alive != want || (alive && p.start != 900) {
			t.Errorf("parseStat(%s): alive %v, process %+v; want alive %v, and the start time 900 if so",
				stat, alive, p, want)
		}
	}
}

func TestSignalToProcessWhoseIDAThreadHasReused(t *testing.T) {
	threads, err := os.ReadDir("/proc/self/task")
	if err != nil || len(threads) < 2 {
		t.Fatalf("this process has the threads %v, %v; want at least 2", threads, err)
	}
	for _, thread := range threads {
		id, _ := strconv.Atoi(thread.Name())
		if err := (process{pid: id}).signal(0); err != nil {
			t.Errorf("signal to the ID of thread %d = %v, want nil", id, err)
		}
	}
}
