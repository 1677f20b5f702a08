package main

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"testing"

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
		"weft-dying": endOnceAsked,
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
