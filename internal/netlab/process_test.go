package netlab

import (
	"bufio"
	"os"
	"os/exec"
	"testing"
	"time"
)

// A container runtime may freeze a container after the lab has begun to end its processes.
func TestEndsProcessThatIsFrozenMeanwhile(t *testing.T) {
	lab := newLab(t)
	const freezer = "/sys/fs/cgroup/freezer"
	if _, err := os.Stat(freezer); err != nil {
		t.Skip("only with cgroup v1 does a frozen process ignore SIGKILL")
	}
	victim := lab.record.mark("victim")
	dir := freezer + victim.cgroup
	if err := os.MkdirAll(dir, 0o755); err != nil {
		t.Fatal(err)
	}

	// The shell joins the cgroup, and freezes it on SIGTERM. It would exit if its input were closed.
	shell := exec.Command("bash", "-ec",
		`echo $$ >cgroup.procs; trap 'echo FROZEN >freezer.state; read' TERM; echo ready; read`)
	shell.Dir = dir
	if _, err := shell.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	output, err := shell.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := shell.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := bufio.NewReader(output).ReadString('\n'); err != nil {
		t.Fatalf("the shell did not join the cgroup: %v", err)
	}

	if err := endMarked(victim, time.Second); err != nil {
		t.Fatal(err)
	}
	if err := shell.Wait(); err == nil || err.Error() != "signal: killed" {
		t.Errorf("the shell ended with %v, want SIGKILL", err)
	}
}
