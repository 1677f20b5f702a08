package main

import (
	"context"
	"errors"
	"os"

	systemd "github.com/coreos/go-systemd/v22/daemon"
	"golang.org/x/sys/unix"

	"weft/api"
)

// notifyVariable is set by a service manager that expects a readiness notification (sd_notify(3)).
const notifyVariable = "NOTIFY_SOCKET"

// notifyReady sends the readiness notification, if there is a service manager.
func notifyReady() error {
	_, err := systemd.SdNotify(false, systemd.SdNotifyReady)
	return err
}

// terminateManualRouter terminates a manually launched router, so that the service manager can run its own. Tunnels and
// containers are unaffected. Without a service manager, it does nothing.
func (a *app) terminateManualRouter(ctx context.Context) error {
	if os.Getenv(notifyVariable) == "" {
		return nil
	}

	process, err := a.client().Process(ctx)
	if errors.Is(err, api.ErrNotRunning) {
		return nil
	}
	if err != nil {
		return err
	}
	defer process.Close()

	a.notef("taking over from the manually launched router")
	// On SIGTERM, a router exits and leaves its tunnels up for the next one.
	if err := process.Signal(unix.SIGTERM); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, exitTimeout)
	defer cancel()
	return process.Wait(ctx)
}

// awaitsFirstLaunch reports whether a service manager has started this process on a host that was never launched, as it
// does for a settings file without peers. Retrying would not help.
func awaitsFirstLaunch(stateDir string) bool {
	return os.Getenv(notifyVariable) != "" && !launchedBefore(stateDir)
}
