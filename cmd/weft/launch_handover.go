package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"weft/api"
	"weft/cmd/weft/internal/settings"
)

// Where the systemd unit is installed, `weft launch` has systemd start the router, so that it is
// supervised from the beginning. The launch listens on RUN-DIR/launch.sock, which is as private as the
// API socket, and starts the unit. The unit's process finds that socket, and the two then perform the
// handshake of launch_handshake.go over it. A unit that finds no socket resumes the last launch.

func handoverSocket(runDir string) string { return filepath.Join(runDir, "launch.sock") }

// errUnitSkipped means that the unit's conditions kept it from starting.
var errUnitSkipped = errors.New("the unit lacks ConditionPathExists=|/run/weft/launch.sock")

// startRouter starts a router that outlives this process: under systemd if possible, otherwise in the background. It
// returns the router's launch message.
func (a *app) startRouter(ctx context.Context, config settings.Config) (greeting []string, err error) {
	service, installed := findUnit(ctx)
	if !installed {
		return a.startInBackground(ctx, config)
	}

	unsupervisedReason := service.whyCannotSupervise("/proc/self/exe", config.Options, a.layers.File)
	if unsupervisedReason == "" {
		greeting, err = a.startInUnit(ctx, config)
		if err == nil && service.disabled {
			a.warnf("the router will not start at boot, because its unit is disabled; " +
				"run: systemctl enable weft")
		}

		// Only a unit that systemd has skipped leads to the fallback. Any other result is final.
		if !errors.Is(err, errUnitSkipped) {
			return greeting, err
		}
		unsupervisedReason = err.Error()
	}

	// The unit cannot run this router, so start it without supervision, and say why.
	if greeting, err = a.startInBackground(ctx, config); err == nil {
		a.warnf("systemd will not restart this router after a crash: %s", unsupervisedReason)
	}
	return greeting, err
}

// startInUnit starts the systemd unit, sends it the configuration, and returns once its router is ready.
func (a *app) startInUnit(ctx context.Context, config settings.Config) (greeting []string, err error) {
	unlock, err := lockLaunch(config.Options.RunDir)
	if err != nil {
		return nil, err
	}
	defer unlock()

	if running, err := a.alreadyRunningError(ctx); err != nil {
		return nil, err
	} else if running != nil {
		// Another launch has started a router since the caller's check.
		return nil, running
	}
	// The unit may be failing and retrying, or still exiting. Stop it first, so that the start below begins a new
	// process.
	if err := stopUnit(ctx); err != nil {
		return nil, err
	}

	// The unit's process looks for this socket, and fetches its configuration from it.
	listener, err := api.ListenUnix(ctx, handoverSocket(config.Options.RunDir))
	if err != nil {
		return nil, err
	}

	// The unit does not inherit our environment, so pass on the variables that locate Docker.
	for _, kv := range os.Environ() {
		if strings.HasPrefix(kv, "DOCKER_") || strings.HasPrefix(kv, origDockerHostVariable+"=") {
			config.Env = append(config.Env, kv)
		}
	}

	defer a.printIfSlow("weft: waiting for the router: `weft logs` shows what it is doing\n")()
	conn, startResult, err := acceptUnit(ctx, listener)
	if err == nil {
		greeting, err = handOverConfig(ctx, conn, config)
	}
	if err == nil {
		err = <-startResult
	}
	// The unit is stopped so that systemd does not retry a launch that failed.
	if err != nil {
		return nil, errors.Join(err, stopUnit(context.WithoutCancel(ctx)))
	}
	return greeting, nil
}

// lockLaunch excludes other launches from the handover socket. It fails instead of waiting for them.
func lockLaunch(runDir string) (unlock func(), err error) {
	if err := makeRunDir(runDir); err != nil {
		return nil, fmt.Errorf("create the run directory: %w", err)
	}

	path := filepath.Join(runDir, "launch.lock")
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}

	if !tryLock(f, unix.LOCK_EX) {
		f.Close()
		return nil, fail("wait for it; `weft status` then shows the router", "another weft launch is in progress")
	}

	return func() {
		os.Remove(path)
		f.Close()
	}, nil
}

// acceptUnit starts the unit, returns the connection that its process makes to listener, and closes listener. started
// receives the result of systemd's start job.
func acceptUnit(ctx context.Context, listener net.Listener) (conn net.Conn, started <-chan error, err error) {
	defer listener.Close()

	job := make(chan error, 1)
	go func() {
		// Dependencies are ignored because the caller may itself be a boot script that they wait for.
		_, err := systemctl(ctx, "start", "--job-mode=ignore-dependencies", unitName)
		job <- err
		// Closing the listener ends Accept if the unit never connects. The delay leaves time to accept a connection
		// that is already queued.
		time.AfterFunc(time.Second, func() { listener.Close() })
	}()

	if conn, err = listener.Accept(); err == nil {
		return conn, job, nil
	}

	// The start job has ended without a connection. If the job succeeded, the unit's conditions were not met.
	switch err := <-job; {
	case ctx.Err() != nil:
		return nil, nil, ctx.Err()
	case err != nil:
		return nil, nil, fail("`weft logs` shows why", "systemd could not start the router: %w", err)
	}
	return nil, nil, errUnitSkipped
}

// serveHandover is the unit's side of a launch: if `weft launch` is waiting on the handover socket, it runs the router
// with that launch's configuration. Otherwise waiting is false, and the caller resumes the last launch.
func (a *app) serveHandover(ctx context.Context, startedBy startCommand) (waiting bool, err error) {
	// Without this variable, no service manager has started this process.
	if os.Getenv(notifyVariable) == "" {
		return false, nil
	}

	path := handoverSocket(a.runDir)
	conn, err := new(net.Dialer).DialContext(ctx, "unix", path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}

	// The socket satisfies the unit's start condition. If a killed launch left it behind, a restart
	// would resume a launch that never happened.
	os.Remove(path)
	if err != nil {
		return true, errAbandoned
	}

	unsetSecretEnv()
	return true, a.newServer(startedBy).serveLaunch(ctx, conn)
}
