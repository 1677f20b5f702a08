package main

import (
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"weft/api/routerclient"
	"weft/router"
	"weft/router/statefile"
	"weft/router/statefile/statedb"
)

// With a wrong --run-dir, a command finds neither the router's socket nor its locks. It must not work on the router's
// devices and files anyway.
func TestWrongRunDirLeavesTheRouterAlone(t *testing.T) {
	for name, command := range map[string]string{
		"stop":    "stop --state-dir STATE",
		"reset":   "reset --force --no-start --state-dir STATE",
		"set":     "set --mtu 1300 --state-dir STATE",
		"restore": "restore STATE/state.db.copy",
	} {
		t.Run(name, func(t *testing.T) {
			stateDir := t.TempDir()
			for _, file := range []string{"identity", "token"} {
				if err := os.WriteFile(filepath.Join(stateDir, file), nil, 0o600); err != nil {
					t.Fatal(err)
				}
			}
			backup, err := statedb.Open(filepath.Join(stateDir, statefile.Name+".copy"))
			if err != nil {
				t.Fatal(err)
			}
			backup.Close()
			routerState, err := statedb.Open(filepath.Join(stateDir, statefile.Name))
			if err != nil {
				t.Fatal(err)
			}
			defer routerState.Close()

			args := append(strings.Fields(strings.ReplaceAll(command, "STATE", stateDir)), "--run-dir", t.TempDir())
			run := func() (status int, output string) {
				var stderr strings.Builder
				a := &app{
					stdout:         io.Discard,
					stderr:         &stderr,
					euid:           func() int { return 0 },
					stopOffline:    func(router.Options) error { return nil },
					resetOffline:   func(router.Options, bool) error { return nil },
					findInterface:  fakeInterface,
					rangeIsBlocked: func() bool { return false },
				}
				synctest.Test(t, func(t *testing.T) { status = a.run(t.Context(), args) })
				return status, stderr.String()
			}

			status, output := run()
			if status != 1 {
				t.Errorf("while the router runs, the exit status is %d: %s", status, output)
			}
			if !strings.Contains(output, "--run-dir") {
				t.Errorf("the hint does not name --run-dir: %s", output)
			}

			routerState.Close()
			if status, output := run(); status != 0 {
				t.Errorf("after the router has exited, the exit status is %d: %s", status, output)
			}
		})
	}
}

// A crashed router leaves its socket behind, which must not pass for a router that Restore would notice.
func TestRestoreWithStaleSocketInWrongRunDir(t *testing.T) {
	stateDir, runDir := t.TempDir(), t.TempDir()
	if err := os.WriteFile(filepath.Join(stateDir, "identity"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	backupPath := filepath.Join(stateDir, statefile.Name+".copy")
	backup, err := statedb.Open(backupPath)
	if err != nil {
		t.Fatal(err)
	}
	backup.Close()
	routerState, err := statedb.Open(filepath.Join(stateDir, statefile.Name))
	if err != nil {
		t.Fatal(err)
	}
	defer routerState.Close()

	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: routerclient.Socket(runDir)})
	if err != nil {
		t.Fatal(err)
	}
	listener.SetUnlinkOnClose(false)
	listener.Close()

	var stderr strings.Builder
	a := &app{stdout: io.Discard, stderr: &stderr, euid: func() int { return 0 }}
	synctest.Test(t, func(t *testing.T) { a.run(t.Context(), []string{"restore", backupPath, "--run-dir", runDir}) })
	if !strings.Contains(stderr.String(), "no router listens in") {
		t.Errorf("the restore was not refused: %s", &stderr)
	}
}
