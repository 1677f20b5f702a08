package guards

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"weft/dev/testenv"
)

func TestRowsApply(t *testing.T) {
	parsed := newSources()
	names := map[string]bool{}
	for _, g := range groups {
		for _, r := range g.rows {
			name := g.name + "/" + r.name
			if names[name] {
				t.Errorf("%s: two rows have this name", name)
			}
			names[name] = true

			if _, err := parsed.find(g, r); err != nil {
				t.Errorf("%s: %v", name, err)
			}
			test, _, _ := strings.Cut(r.test, "/")
			if found, err := parsed.functions(g.dir, test, true); len(found) == 0 {
				t.Errorf("%s: %s has no %s (%v)", name, g.dir, test, err)
			}
		}
	}
}

//weft:stage guards
func TestGuards(t *testing.T) {
	testenv.Long(t)
	testenv.NeedRoot(t)
	// A stricter umask would stand in for the guards on file modes.
	defer syscall.Umask(syscall.Umask(0o022))
	for _, g := range groups {
		t.Run(g.name, g.check)
	}
}

func (g group) check(t *testing.T) {
	dir := t.TempDir()
	// The binary is built only if a row is selected.
	build := sync.OnceValues(func() (string, error) { return g.build(dir) })
	baselines := map[string]func() (result, string){}

	for _, r := range g.rows {
		if baselines[r.test] == nil {
			baselines[r.test] = sync.OnceValues(func() (result, string) { return g.run(dir, r.test, "") })
		}
		baseline := baselines[r.test]
		t.Run(r.name, func(t *testing.T) {
			t.Parallel()
			if out, err := build(); err != nil {
				t.Fatalf("build the tests of %s with the edits: %v\n%s", g.dir, err, out)
			}

			if got, out := baseline(); got != passed {
				t.Fatalf("with the guard, %s %s:\n%s", r.test, got, out)
			}

			got, out := g.run(dir, r.test, r.name)
			if got != failed {
				t.Fatalf("without the guard, %s %s:\n%s", r.test, got, out)
			}
			t.Logf("without the guard, %s %s:\n%s", r.test, got, out)
		})
	}
}

const binary = "edited.test"

// build writes the group's test binary to dir, and returns the compiler's output.
func (g group) build(dir string) (string, error) {
	files, err := newSources().edit(g)
	if err != nil {
		return "", err
	}

	replacements := map[string]string{}
	for path, text := range files {
		replacements[path] = filepath.Join(dir, fmt.Sprint(len(replacements), "-", filepath.Base(path)))
		if err := os.WriteFile(replacements[path], []byte(text), 0o600); err != nil {
			return "", err
		}
	}

	overlay, err := json.Marshal(map[string]any{"Replace": replacements})
	if err != nil {
		return "", err
	}
	if err := os.WriteFile(filepath.Join(dir, "overlay.json"), overlay, 0o600); err != nil {
		return "", err
	}

	cmd := exec.Command("go", "test", "-c", "-vet", "off", "-ldflags", "-s -w",
		"-overlay", filepath.Join(dir, "overlay.json"), "-o", filepath.Join(dir, binary))
	cmd.Dir = filepath.Join(root, g.dir)
	// With cgo, the tunnel process cannot give up root.
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// run runs a test of the binary in dir, without the guard that is named, and returns the end of its output.
func (g group) run(dir, test, without string) (result, string) {
	pattern := "^" + strings.ReplaceAll(test, "/", "$/^") + "$"
	cmd := exec.Command(filepath.Join(dir, binary), "-test.v", "-test.short", "-test.timeout", "5m", "-test.run", pattern,
		"-test.failfast")
	cmd.Dir = filepath.Join(root, g.dir)
	cmd.Env = append(os.Environ(), selector+"="+without, "WEFT_LONG=", "RAPID_SEED=1", "RAPID_NOFAILFILE=true")
	out, err := cmd.CombinedOutput()
	return resultOf(test, string(out), err == nil), string(out[max(0, len(out)-4000):])
}

type result string

const (
	passed     result = "passes"
	failed     result = "fails"
	incomplete result = "is skipped, crashes, times out or does not exist"
)

// resultOf reads a test's verbose output. ok is whether the binary has exited with status 0.
func resultOf(test, output string, ok bool) result {
	switch {
	case ok && strings.Contains(output, "--- PASS: "+test+" ("):
		return passed
	case !ok && strings.Contains(output, "--- FAIL: "+test+" ("):
		return failed
	}
	return incomplete
}

func TestOnlyTheNamedTestCounts(t *testing.T) {
	for _, c := range []struct {
		output string
		ok     bool
		want   result
	}{
		{"--- PASS: TestA (0.00s)\nPASS", true, passed},
		{"--- FAIL: TestA (0.00s)\nFAIL", false, failed},
		{"--- SKIP: TestA (0.00s)\nPASS", true, incomplete},
		{"testing: warning: no tests to run\nPASS", true, incomplete},
		{"--- FAIL: TestAB (0.00s)\nFAIL", false, incomplete},
		{"--- PASS: TestA (0.00s)\nPASS\ngoleak: found unexpected goroutines", false, incomplete},
		{"=== RUN   TestA\npanic: test timed out after 5m0s", false, incomplete},
	} {
		if got := resultOf("TestA", c.output, c.ok); got != c.want {
			t.Errorf("after %q, the test %s, want: %s", c.output, got, c.want)
		}
	}
}
