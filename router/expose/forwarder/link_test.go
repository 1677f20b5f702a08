package forwarder

import (
	"os/exec"
	"path/filepath"
	"testing"
)

// A shell stands in for the forwarder, and the file $1 for its socket.
func TestAwaitForwarder(t *testing.T) {
	for _, c := range []struct {
		name, script string
		failed       bool
	}{
		{"exits after its last connection", "exit 0", false},
		{"is killed after its last connection", "kill -KILL $$", false},
		{"is killed while it serves", `touch "$1"; kill -KILL $$`, true},
		{"crashes while it serves", `touch "$1"; exit 2`, true},
		{"cannot create its socket", "exit 1", true},
	} {
		socket := filepath.Join(t.TempDir(), "socket")
		cmd := exec.CommandContext(t.Context(), "sh", "-c", c.script, "sh", socket)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}

		if err := awaitForwarder(cmd, socket); (err != nil) != c.failed {
			t.Errorf("a forwarder that %s: error %v, want a failure: %t", c.name, err, c.failed)
		}
	}
}
