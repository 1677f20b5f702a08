package main

import (
	"os"
	"path/filepath"
	"testing"
)

// Only a shutdown may end the connections of published ports, so any doubt counts as a restart.
func TestIsShuttingDown(t *testing.T) {
	const stopping = "echo stopping; exit 1"
	for _, test := range []struct {
		notifySocket, systemctl string
		want                    bool
	}{
		{"/run/systemd/notify", stopping, true},
		{"/run/systemd/notify", "echo running", false},
		{"/run/systemd/notify", "echo degraded; exit 1", false},
		{"/run/systemd/notify", "exit 127", false},
		{"", stopping, false},
	} {
		dir := t.TempDir()
		script := "#!/bin/sh\n[ $2 = is-system-running ] || exit\n" + test.systemctl + "\n"
		if err := os.WriteFile(filepath.Join(dir, "systemctl"), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
		t.Setenv("PATH", dir)
		t.Setenv(notifyVariable, test.notifySocket)

		if got := isShuttingDown(); got != test.want {
			t.Errorf("%+v: got %v", test, got)
		}
	}
}
