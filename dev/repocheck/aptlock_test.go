package repocheck

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"weft/dev/testenv"
)

// lockedApt returns a command that runs scripts/apt-get.sh on empty package lists, and the file that locks those lists.
func lockedApt(t *testing.T, limit, verb string) (*exec.Cmd, *os.File) {
	t.Helper()
	if _, err := exec.LookPath("apt-get"); err != nil {
		testenv.Missing(t, "apt-get")
	}

	dir := t.TempDir()
	config := filepath.Join(t.TempDir(), "apt.conf")
	settings := `Dir "` + dir + `"; Dir::State::Lists "` + dir + `"; Dir::Cache "` + dir + `";`
	if err := os.WriteFile(config, []byte(settings+` Dir::State::Status "/dev/null";`+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	lock, err := os.Create(filepath.Join(dir, "lock"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { lock.Close() })
	if err := unix.FcntlFlock(lock.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}); err != nil {
		t.Fatal(err)
	}

	cmd := exec.CommandContext(t.Context(), "../../scripts/apt-get.sh", "-qq", verb)
	cmd.Env = append(os.Environ(), "APT_CONFIG="+config, "WEFT_APT_WAIT="+limit)
	return cmd, lock
}

func TestSetupWaitsForAptLock(t *testing.T) {
	cmd, lock := lockedApt(t, "600", "update")
	pipe, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}

	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	stderr := bufio.NewReader(pipe)
	first, _ := stderr.ReadString('\n')
	if !strings.HasPrefix(first, "waiting up to 600 s") || !strings.Contains(first, lock.Name()) {
		t.Errorf("the first message is %q", first)
	}

	lock.Close()
	rest, _ := io.ReadAll(stderr)
	if err := cmd.Wait(); err != nil {
		t.Errorf("after the lock was released: %v\n%s", err, rest)
	}
}

func TestSetupReportsAptFailure(t *testing.T) {
	for _, c := range []struct{ limit, verb, want string }{
		{"0", "update", "still locked after 0 s"},
		{"10m", "update", "must be a number of seconds"},
		{"600", "unknown", "Invalid operation"},
	} {
		cmd, _ := lockedApt(t, c.limit, c.verb)
		out, err := cmd.CombinedOutput()
		if err == nil || !strings.Contains(string(out), c.want) {
			t.Errorf("%s with a limit of %s: %v, want %q in\n%s", c.verb, c.limit, err, c.want, out)
		}
	}
}
