package main

import (
	"context"
	"path/filepath"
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

// sameDir reports whether dir is the router's directory, which may have been deleted.
func sameDir(dir, routerDir string) bool {
	abs, _ := filepath.Abs(dir)
	return abs == routerDir || sameFile(dir, routerDir)
}
