package main

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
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
			return a.stopOrReset(t.Context(), "stop", false, "", func(router.Options) error {
				cleanups++
				launch, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if _, err := lockAsRouter(launch, a.runDir); err == nil {
					t.Error("a router can start during the cleanup")
				}
				return nil
			})
		}

		if err := stop(); !errors.Is(err, errRunDirLocked) || cleanups != 0 {
			t.Errorf("while the router lives: %v, and %d cleanups", err, cleanups)
		}

		time.AfterFunc(time.Second, exit)
		if err := stop(); err != nil || cleanups != 1 {
			t.Errorf("when the router exits: %v, and %d cleanups", err, cleanups)
		}
	})
}

func TestStopKillsARouterThatNeverOpensItsSocket(t *testing.T) {
	const variable = "TEST_STUCK_ROUTER_RUN_DIR"
	// With the variable set, this is the router's process.
	if dir := os.Getenv(variable); dir != "" {
		unlock, err := lockAsRouter(t.Context(), dir)
		if err != nil {
			t.Fatal(err)
		}
		defer unlock()
		_ = unix.Kill(os.Getpid(), unix.SIGSTOP)
		time.Sleep(time.Minute) // the signal is asynchronous
		return
	}

	var stderr strings.Builder
	a := &app{runDir: t.TempDir(), stderr: &stderr, euid: func() int { return 0 }}
	stuck := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^"+t.Name()+"$")
	stuck.Env = append(os.Environ(), variable+"="+a.runDir)
	if err := stuck.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = stuck.Wait() })
	var status unix.WaitStatus
	if _, err := unix.Wait4(stuck.Process.Pid, &status, unix.WUNTRACED, nil); err != nil || !status.Stopped() {
		t.Fatalf("the router is not stopped: status %#x, %v", status, err)
	}

	synctest.Test(t, func(t *testing.T) {
		cleaned := false
		err := a.stopOrReset(t.Context(), "stop", false, "", func(router.Options) error { cleaned = true; return nil })
		if err != nil || !cleaned || !strings.Contains(stderr.String(), "so it was killed") {
			t.Errorf("%v; cleaned up: %v; output: %s", err, cleaned, &stderr)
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
	if _, err := lockProcess(dir, unix.LOCK_EX); !errors.Is(err, errRunDirLocked) {
		t.Errorf("a failed second launch has released the first router's lock: %v", err)
	}

	unlocks[1]()
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("after the last unlock, the directory has %v, %v; want it empty", left, err)
	}
}
