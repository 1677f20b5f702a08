package integration

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// registry is the directory in which this machine's labs are recorded.
const registry = "/run/weft-netlab"

// demonstration is a running `weft demo`.
type demonstration struct {
	cmd   *exec.Cmd
	out   bytes.Buffer // safe to read only after the command has exited
	links []string     // the machine's interfaces before the demo
	lab   string       // ID
}

// startDemo starts `weft demo` and finds the ID of its lab.
func startDemo(t *testing.T, env []string, args ...string) *demonstration {
	t.Helper()
	netlab.Require(t, "root")
	t.Parallel()
	return startAgain(t, env, args...)
}

func startAgain(t *testing.T, env []string, args ...string) *demonstration {
	t.Helper()
	demo := &demonstration{links: links(t)}
	demo.cmd = exec.CommandContext(t.Context(), weft, append([]string{"demo"}, args...)...)
	demo.cmd.Env = append(os.Environ(), env...)
	demo.cmd.Stdout, demo.cmd.Stderr = &demo.out, &demo.out
	demo.cmd.WaitDelay = 10 * time.Second
	if err := demo.cmd.Start(); err != nil {
		t.Fatal(err)
	}

	eventually(t, 10*time.Second, "the demo's lab is recorded", func() error {
		files, err := filepath.Glob(registry + "/*.json")
		if err != nil {
			return err
		}
		for _, f := range files {
			var record struct {
				ID    string
				Owner int
			}
			if b, err := os.ReadFile(f); err == nil && json.Unmarshal(b, &record) == nil && record.Owner == demo.cmd.Process.Pid {
				demo.lab = record.ID
				return nil
			}
		}
		return fmt.Errorf("none of %q has owner %d", files, demo.cmd.Process.Pid)
	})
	return demo
}

func links(t *testing.T) []string {
	t.Helper()
	ifs, err := net.Interfaces()
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, i := range ifs {
		names = append(names, i.Name)
	}
	return names
}

// processes lists the processes of the demo's lab, identified by an inherited environment variable.
func (d *demonstration) processes(t *testing.T) []string {
	t.Helper()
	dirs, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		t.Fatal(err)
	}

	var found []string
	for _, p := range dirs {
		env, _ := os.ReadFile(p + "/environ") // unreadable if the process has exited
		if bytes.Contains(env, []byte("NETLAB="+d.lab+"/")) {
			cmd, _ := os.ReadFile(p + "/cmdline")
			found = append(found, strings.ReplaceAll(string(cmd), "\x00", " "))
		}
	}
	return found
}

// gone fails if the machine has anything that it did not have before the demo.
func (d *demonstration) gone(t *testing.T) {
	t.Helper()
	if left := d.processes(t); len(left) > 0 {
		t.Errorf("processes are left: %q", left)
	}
	before := strings.Join(d.links, " ") + " "
	for _, l := range links(t) {
		if !strings.Contains(before, l+" ") {
			t.Errorf("link %s is left", l)
		}
	}
	for _, pattern := range []string{registry + "/" + d.lab + "*", filepath.Join(os.TempDir(), "*"+d.lab+"*"), "/sys/fs/cgroup/*/weft-netlab-" + d.lab, "/sys/fs/cgroup/weft-netlab-" + d.lab} {
		if files, err := filepath.Glob(pattern); err != nil || len(files) > 0 {
			t.Errorf("files are left: %q (%v)", files, err)
		}
	}
	mounts, err := os.ReadFile("/proc/self/mounts")
	if err != nil || strings.Contains(string(mounts), d.lab) {
		t.Errorf("mounts are left: %v\n%s", err, mounts)
	}
}

// TestDemo runs the demo as the README does, with no tools in the PATH and no Docker.
func TestDemo(t *testing.T) {
	demo := startDemo(t, []string{"PATH=/nonexistent", "DOCKER_HOST=unix:///nonexistent"})
	if err := demo.cmd.Wait(); err != nil {
		t.Fatalf("weft demo: %v\n%s", err, demo.out.String())
	}
	out := demo.out.String()
	for _, want := range []string{"created the mesh", "24 pages", "WireGuard", "no unencrypted page", "taken down"} {
		if !strings.Contains(out, want) {
			t.Errorf("weft demo lacks %q:\n%s", want, out)
		}
	}
	demo.gone(t)
	t.Logf("\n%s", out)
}

// TestMakeDemo runs `make demo` in a copy of the sources.
func TestMakeDemo(t *testing.T) {
	netlab.Require(t, "root", "make")
	t.Parallel()
	src := filepath.Join(t.TempDir(), "weft")
	files, err := filepath.Glob("../*") // without .git
	if err == nil {
		err = os.Mkdir(src, 0o755)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		if filepath.Base(f) == "bin" {
			continue
		}
		if out, err := exec.Command("cp", "-r", f, src).CombinedOutput(); err != nil {
			t.Fatalf("copy the source: %v\n%s", err, out)
		}
	}

	cmd := exec.CommandContext(t.Context(), "make", "--no-print-directory", "demo")
	cmd.Dir = src
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("make demo: %v\n%s", err, out)
	}
	for _, want := range []string{"24 pages", "no unencrypted page", "taken down"} {
		if !strings.Contains(string(out), want) {
			t.Errorf("make demo lacks %q:\n%s", want, out)
		}
	}
}

// TestDemoInterrupted checks that Ctrl-C cleans up everything.
func TestDemoInterrupted(t *testing.T) {
	interrupted := func(demo *demonstration) error {
		t.Helper()
		eventually(t, 20*time.Second, "a router of the demo runs", func() error {
			ps := strings.Join(demo.processes(t), "\n")
			if !strings.Contains(ps, weft+" router") {
				return errText(ps)
			}
			return nil
		})
		if err := demo.cmd.Process.Signal(os.Interrupt); err != nil && !errors.Is(err, os.ErrProcessDone) {
			t.Fatal(err)
		}
		return demo.cmd.Wait()
	}

	demo := startDemo(t, nil)
	err := interrupted(demo)
	// Try again if the demo had already finished.
	if err == nil {
		demo = startAgain(t, nil)
		err = interrupted(demo)
	}
	if code := exitCode(err); code != 1 {
		t.Errorf("an interrupted demo returned %v", err)
	}
	if out := demo.out.String(); !strings.Contains(out, "taken down") || !strings.Contains(out, "interrupted") {
		t.Errorf("an interrupted demo does not report it, or does not clean up:\n%s", out)
	}
	demo.gone(t)
}

var (
	enterLine = regexp.MustCompile(`(?m)^\s+(nsenter .*)$`)
	endLine   = regexp.MustCompile(`(?m)^\s+(\S+ demo --end (\S+))$`)
)

// TestDemoKept runs the commands that `weft demo --keep` prints.
func TestDemoKept(t *testing.T) {
	demo := startDemo(t, nil, "--keep")
	// This command fails if the test has already ended the demo.
	t.Cleanup(func() { _ = exec.Command(weft, "demo", "--end", demo.lab).Run() })
	if err := demo.cmd.Wait(); err != nil {
		t.Fatalf("weft demo --keep: %v\n%s", err, demo.out.String())
	}
	out := demo.out.String()
	enter, end := enterLine.FindStringSubmatch(out), endLine.FindStringSubmatch(out)
	if enter == nil || end == nil || end[2] != demo.lab {
		t.Fatalf("--keep does not print how to enter lab %s and how to end it:\n%s", demo.lab, out)
	}

	sh := func(line string) string {
		t.Helper()
		b, err := exec.CommandContext(t.Context(), "sh", "-c", line).CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", line, err, b)
		}
		return string(b)
	}
	if out := sh(enter[1] + " " + weft + " status"); !strings.Contains(out, "(host1)") || !strings.Contains(out, "Peers: 3") {
		t.Errorf("weft status inside:\n%s", out)
	}
	if out := sh(enter[1] + " " + weft + " status dns"); !strings.Contains(out, "shop") {
		t.Errorf("weft status dns inside:\n%s", out)
	}
	// Open an interactive shell, as a user would.
	if out := sh("echo hostname | " + enter[1]); strings.TrimSpace(out) != "host1" {
		t.Errorf("the shell inside is on %q", out)
	}

	if len(demo.processes(t)) == 0 {
		t.Error("no process of the kept demo was found, so the check for leftovers would prove nothing")
	}
	if out := sh(end[1]); !strings.Contains(out, "taken down") {
		t.Errorf("weft demo --end does not confirm the removal:\n%s", out)
	}
	demo.gone(t)
}
