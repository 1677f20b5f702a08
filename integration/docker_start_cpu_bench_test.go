package integration

import (
	"fmt"
	"os/exec"
	"slices"
	"syscall"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestStartCPUBench measures the router's CPU time for the life of a container that has Compose's labels, first on a
// quiet host and then beside 250 idle processes for each round: 5,000 by default.
//
//weft:stage any-docker
func TestStartCPUBench(t *testing.T) {
	testenv.Bench(t, "bench-docker")
	rounds := testenv.Size(t, 20)
	netlab.Require(t, "root", "docker")
	h := networkHosts(t, newLab(t), "host1")[0]
	router := routerPID(t, h)

	run := []string{"run", "--rm", "--network", "weft"}
	for _, label := range []string{
		"config-hash", "container-number", "depends_on", "image", "oneoff", "project", "project.config_files",
		"project.working_dir", "service", "version",
	} {
		run = append(run, "--label", "com.docker.compose."+label+"=1")
	}
	run = append(run, "busybox", "true")
	start := func() time.Duration {
		before := cpuTime(t, router)
		docker(t, h, run...)
		return cpuTime(t, router) - before
	}

	for _, processes := range []int{0, 250 * rounds} {
		startIdleProcesses(t, processes)
		tr := &trial{run: start}
		alternate(rounds, []*trial{tr})
		fmt.Printf("router CPU time for run --rm beside %d more processes: %.1f ms (%.1f to %.1f)\n", processes,
			tr.median().Seconds()*1000, slices.Min(tr.took).Seconds()*1000, slices.Max(tr.took).Seconds()*1000)
	}
}

// startIdleProcesses starts processes that sleep until the test ends. The lab's hosts see them, because they share
// the machine's PID namespace.
func startIdleProcesses(t *testing.T, n int) {
	t.Helper()
	for range n {
		cmd := exec.CommandContext(t.Context(), "busybox", "sleep", "3600")
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		// Wait reports only that the process was killed.
		t.Cleanup(func() { _ = cmd.Wait() })
	}
}
