package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/wait"
	"weft/router/statefile"
)

// checkStateDir fails if the user has named a state directory other than that of the running router.
func (a *app) checkStateDir(ctx context.Context, stateDir string) error {
	if !a.namedStateDir {
		return nil
	}

	running, err := a.runningSettings(ctx)
	if err != nil || sameDir(stateDir, running.StateDir) {
		return err
	}
	return fail("to act on that router, omit --state-dir and WEFT_STATE_DIR",
		"the running router uses the state directory %s, not %s", running.StateDir, stateDir)
}

// checkStateUnused fails if another process holds the state file's exclusive lock, as a router does. Call it after
// finding no router in the run directory: with a wrong --run-dir, that lock is what still reveals one. A program that
// only reads the file, such as a backup, does not count.
func (a *app) checkStateUnused(ctx context.Context, stateDir string) error {
	file, err := os.Open(filepath.Join(stateDir, statefile.Name))
	if err != nil {
		// A missing or unreadable state file must not prevent a cleanup.
		return nil
	}
	defer file.Close()

	// A router that was just killed may release this lock a moment after its socket.
	lockCtx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for range wait.Poll(lockCtx, lockPollInterval) {
		if err := unix.Flock(int(file.Fd()), unix.LOCK_SH|unix.LOCK_NB); !errors.Is(err, unix.EWOULDBLOCK) {
			return nil
		}
	}

	if ctx.Err() != nil {
		return ctx.Err()
	}
	return fail("give the --run-dir that the router was launched with; if that was deleted, end the router's process\n"+
		"if the router is starting or exiting, or another program is using the file, try again later",
		"no router listens in %s, but another process has locked %s", a.runDir, file.Name())
}

// sameDir reports whether dir is the router's directory, which may have been deleted.
func sameDir(dir, routerDir string) bool {
	abs, _ := filepath.Abs(dir)
	return abs == routerDir || sameFile(dir, routerDir)
}
