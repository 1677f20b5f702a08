package main

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"weft/router"
)

// A router without a socket is starting or restarting. Cleaning up behind its back would leave it running.
func TestStopWaitsForARouterWithoutSocket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &app{runDir: filepath.Join(t.TempDir(), "run"), stderr: io.Discard, euid: func() int { return 0 }}
		exit, err := lockAsRouter(t.Context(), a.runDir)
		if err != nil {
			t.Fatal(err)
		}
		cleanups := 0
		stop := func() error {
			return a.shutdown(t.Context(), "stop", nil, "", func(router.Options) error {
				cleanups++
				launch, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if _, err := lockAsRouter(launch, a.runDir); err == nil {
					t.Error("a router can start during the cleanup")
				}
				return nil
			})
		}
		if err := stop(); !errors.Is(err, errLocked) || cleanups != 0 {
			t.Errorf("while the router lives: %v, and %d cleanups", err, cleanups)
		}
		time.AfterFunc(time.Second, exit)
		if err := stop(); err != nil || cleanups != 1 {
			t.Errorf("when the router exits: %v, and %d cleanups", err, cleanups)
		}
	})
}

func TestLastHolderRemovesTheProcessLock(t *testing.T) {
	dir := t.TempDir()
	var unlocks []func()
	for range 2 {
		unlock, err := lockProcess(dir, unix.LOCK_SH)
		if err != nil {
			t.Fatal(err)
		}
		unlocks = append(unlocks, unlock)
	}
	unlocks[0]()
	if _, err := lockProcess(dir, unix.LOCK_EX); !errors.Is(err, errLocked) {
		t.Errorf("a failed second launch has released the first router's lock: %v", err)
	}
	unlocks[1]()
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left %v, %v", left, err)
	}
}
