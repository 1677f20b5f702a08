package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"weft/dev/stages"
	"weft/dev/testenv"
)

// fakeScript logs when a stage begins and ends. A stage fails if a file of its name exists. mesh and guards wait for
// each other if both are to run, so they end only if their lanes run side by side.
const fakeScript = `#!/bin/sh
echo begin $1 >>bin/log
case $1 in mesh) other=guards ;; guards) other=mesh ;; *) other=$1 ;; esac
if [ -e bin/together ]; then timeout 60 sh -c "until grep -q 'begin $other' bin/log; do sleep 0.01; done" || exit; fi
echo end $1 >>bin/log
[ ! -e bin/$1 ]
`

// checkout is a Git repository with four stages.
type checkout struct {
	t *testing.T
	verifier
}

func newCheckout(t *testing.T) checkout {
	t.Helper()
	if _, err := exec.LookPath("git"); err != nil {
		testenv.Missing(t, "git")
	}

	isChosen := func(s stages.Stage) bool {
		return slices.Contains([]string{"mesh", "guards", "firewall", "timing"}, s.Name)
	}
	c := checkout{t, verifier{
		dir:    t.TempDir(),
		stages: slices.DeleteFunc(slices.Clone(stages.All), func(s stages.Stage) bool { return !isChosen(s) }),
		out:    t.Output(),
	}}
	c.sh("git init -q && mkdir -p bin scripts dev/guards dev/setfirewall && echo /bin/ >.gitignore")
	if err := os.WriteFile(filepath.Join(c.dir, "scripts/test.sh"), []byte(fakeScript), 0o755); err != nil {
		t.Fatal(err)
	}
	c.commit("README.md")
	return c
}

func (c checkout) sh(script string) string {
	c.t.Helper()
	out, err := output(c.dir, "sh", "-ec", script)
	if err != nil {
		c.t.Fatal(err)
	}
	return out
}

// commit changes a file, and commits everything.
func (c checkout) commit(file string) {
	c.t.Helper()
	c.sh("echo change >>" + file + "; git add -A; git -c user.name=test -c user.email=test@example.test " +
		"-c commit.gpgsign=false commit -qm change")
}

// runs verifies the checkout, and checks which stages have run and whether all have passed.
func (c checkout) runs(want string, wantPass bool, since string, named ...string) {
	c.t.Helper()
	c.sh(": >bin/log")
	needed, err := c.plan(since, named)
	if err != nil {
		c.t.Fatal(err)
	}

	err = c.run(needed)
	if got := c.sh("sed -n 's/^begin //p' bin/log | sort | xargs"); got != want || (err == nil) != wantPass {
		c.t.Errorf("ran %q with the error %v; want %q, and a pass: %v", got, err, want, wantPass)
	}
}

func TestOnlyNeededStagesRun(t *testing.T) {
	c := newCheckout(t)
	release := c.sh("git rev-parse HEAD")
	c.commit("CHANGELOG.md")
	c.runs("", true, release)
	c.commit("dev/guards/rows.go")
	c.runs("guards", true, release)
	c.runs("", true, release)

	// A path that belongs to no area needs everything but the benchmarks. Only the failed stage is then repeated.
	c.commit("go.mod")
	c.sh("touch bin/mesh")
	c.runs("firewall guards mesh", false, release)
	c.sh("rm bin/mesh")
	c.runs("mesh", true, release)

	// A late change repeats only its own stage, and a pass with uncommitted changes is not remembered.
	c.sh("touch dev/setfirewall/new.go")
	c.runs("firewall", true, release)
	c.sh("rm dev/setfirewall/new.go")
	c.runs("firewall", true, "")
	c.runs("", true, "")

	// A named stage always runs, and its failure outweighs a verified commit.
	c.sh("touch bin/guards")
	c.runs("guards timing", false, "", "guards", "timing")
	c.runs("guards", false, "HEAD")
}

func TestLanes(t *testing.T) {
	c := newCheckout(t)
	c.sh("touch bin/together")
	c.runs("firewall guards mesh", true, "")
	if log := c.sh("cat bin/log"); !strings.HasSuffix(log, "\nbegin firewall\nend firewall") {
		t.Errorf("firewall did not run alone:\n%s", log)
	}
}

func TestBadArgumentsRunNothing(t *testing.T) {
	c := newCheckout(t)
	if _, err := c.plan("", []string{"mseh"}); err == nil {
		t.Error("an unknown stage was accepted")
	}
	if _, err := c.plan("no-such-commit", nil); err == nil {
		t.Error("an unknown commit was accepted")
	}
}
