package main

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"weft/cmd/weft/internal/settings"
)

// TestMain provides two programs for the scripts. weft is the real one. weft-fake has a fake router, which is a working
// model without a network, and acts as if it were root.
func TestMain(m *testing.M) {
	settings.FilePath = "default-weft" // in the script's directory
	// A background router runs in the root directory.
	if dir, _ := os.Getwd(); dir == "/" {
		settings.FilePath = filepath.Join(os.Getenv("WORK"), settings.FilePath)
	}

	testscript.Main(m, map[string]func(){
		"weft": main,
		"weft-fake": func() {
			a := newApp()
			a.euid = func() int { return 0 }
			a.findInterface = fakeInterface
			a.newDaemon = newFake
			a.checkDatapath = fakeCheckDatapath
			a.stopOffline = fakeStopOffline
			a.rangeIsBlocked = func() bool { return false }
			a.resetOffline = fakeResetOffline
			a.inspectStopped = fakeStopped
			os.Exit(a.run(untilSignal(), os.Args[1:]))
		},
		"weft-dying":       endOnceAsked,
		"weft-interrupted": interruptUntilKilled,
		"weft-nobody": func() {
			a := newApp()
			a.euid = func() int { return 65534 }
			os.Exit(a.run(context.Background(), os.Args[1:]))
		},
	})
}

// fakeInterface finds only the interface that FAKE_INTERFACE names, so that those of this machine change no output.
func fakeInterface(name string) (*net.Interface, error) {
	if name != os.Getenv("FAKE_INTERFACE") {
		return nil, os.ErrNotExist
	}
	return &net.Interface{Name: name}, nil
}

// endOnceAsked serves a socket like a router that is killed at that moment: one connection
// succeeds, and the next is refused.
func endOnceAsked() {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: os.Args[1] + ".new", Net: "unix"})
	if err != nil {
		panic(err)
	}
	l.SetUnlinkOnClose(false)
	// The socket is renamed into place, so that clients can connect once its file is visible.
	if err := os.Rename(os.Args[1]+".new", os.Args[1]); err != nil {
		panic(err)
	}

	if _, err := l.Accept(); err != nil {
		panic(err)
	}
	l.Close()
}

// interruptUntilKilled behaves like a command that hangs in its shutdown while it receives one SIGINT after another.
func interruptUntilKilled() {
	untilSignal()
	for range 6000 {
		_ = syscall.Kill(os.Getpid(), syscall.SIGINT)
		time.Sleep(10 * time.Millisecond)
	}
}

// A signal that is repeated at once, as by `timeout`, leaves time for a graceful shutdown. A later one kills.
func TestRepeatedSignal(t *testing.T) {
	// Go would restore an inherited "ignore", which a background job has, instead of the default action.
	cmd := exec.Command("env", "--default-signal=INT", "weft-interrupted")
	began := time.Now()
	err := cmd.Run()
	lived := time.Since(began)

	if err == nil || cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGINT {
		t.Fatalf("the command ended with %v, want it killed by SIGINT", err)
	}
	if lived < repeatedSignalWindow {
		t.Errorf("the command was killed after %v, by a signal that should have counted as the first", lived)
	}
}
