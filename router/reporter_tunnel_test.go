package router

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"weft/api/report"
	"weft/dev/testenv"
)

// startTunnelStandIn starts a process with that user and last argument, and writes a pid file for it.
func startTunnelStandIn(t *testing.T, runDir string, user uint32, datapath, version string) (pid int) {
	t.Helper()
	// The shell runs until its input is closed.
	cmd := exec.Command("sh", "-c", "echo started; read line", "--datapath", datapath)
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: user}}
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { in.Close(); cmd.Wait() })
	// Start can return before /proc shows the arguments.
	if _, err := out.Read(make([]byte, 8)); err != nil {
		t.Fatal(err)
	}

	pid = cmd.Process.Pid
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		t.Fatal(err)
	}
	startTime := strings.Fields(string(stat))[21]
	if err := os.WriteFile(filepath.Join(runDir, "device.pid"), fmt.Appendln(nil, pid, startTime, version), 0o600); err != nil {
		t.Fatal(err)
	}
	return pid
}

func TestDescribeTunnelProcess(t *testing.T) {
	testenv.NeedRoot(t)
	if got := (Options{RunDir: t.TempDir(), Version: "0.16.0"}).describeTunnelProcess(); got != (report.TunnelProcess{}) {
		t.Errorf("without a process: got %+v, want the zero value", got)
	}

	const replace = ": ip link delete weftwg"
	for _, c := range []struct {
		name            string
		user            uint32
		version         string
		running, wanted string // datapaths
		message, hint   string
	}{
		{"current", 65529, "0.16.0", "auto", "auto", "", ""},
		{"before an upgrade", 0, "", "auto", "auto", "still runs weft 0.15.0 or earlier", replace},
		{"before a rollback", 65529, "0.17.0", "auto", "auto", "still runs weft 0.17.0", replace},
		{"root", 0, "0.16.0", "auto", "auto", "runs as root", "/device.log"},
		{"wireguard-go", 65529, "0.16.0", "wireguard-go", "wireguard-go", "", ""},
		{"before a change of the datapath", 65529, "0.16.0", "userspace", "wireguard-go",
			"still runs weft's own WireGuard instead of wireguard-go", replace},
	} {
		t.Run(c.name, func(t *testing.T) {
			opts := Options{RunDir: t.TempDir(), Version: "0.16.0", Datapath: c.wanted}
			pid := startTunnelStandIn(t, opts.RunDir, c.user, c.running, c.version)

			got := opts.describeTunnelProcess()
			want := report.TunnelProcess{Version: c.version, User: c.user}
			if c.message != "" {
				want.Message, want.Hint = fmt.Sprintf("process %d %s", pid, c.message), got.Hint
			}
			if got != want || !strings.Contains(got.Hint, c.hint) {
				t.Errorf("got %+v, want %+v with %q in the hint", got, want, c.hint)
			}
		})
	}
}
