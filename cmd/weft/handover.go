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
// handshake of handshake.go over it. A unit that finds no socket resumes the last launch.

func handoverSocket(runDir string) string { return filepath.Join(runDir, "launch.sock") }

// errUnitSkipped means that the unit's conditions kept it from starting.
var errUnitSkipped = errors.New("the unit lacks ConditionPathExists=|/run/weft/launch.sock")

// startRouter starts a router that outlives this process: under systemd if possible, otherwise in the background.
func (a *app) startRouter(ctx context.Context, config settings.Config) (greeting []string, err error) {
	service, installed := findUnit(ctx)
	if !installed {
		return a.startInBackground(ctx, config)
	}

	why := service.whyCannotSupervise("/proc/self/exe", config.Options, a.layers.File)
	if why == "" {
		greeting, err = a.startInUnit(ctx, config)
		if err == nil && service.disabled {
			fmt.Fprintln(a.stderr, "weft: warning: the router will not start at boot, because its unit is disabled; "+
				"run: systemctl enable weft")
		}
		if !errors.Is(err, errUnitSkipped) {
			return greeting, err
		}
		why = err.Error()
	}

	if greeting, err = a.startInBackground(ctx, config); err == nil {
		fmt.Fprintln(a.stderr, "weft: warning: systemd will not restart this router after a crash: "+why)
	}
	return greeting, err
}

// startInUnit starts the unit, sends it the configuration, and returns once its router is ready.
func (a *app) startInUnit(ctx context.Context, config settings.Config) (greeting []string, err error) {
	unlock, err := lockLaunch(config.Options.RunDir)
	if err != nil {
		return nil, err
	}
	defer unlock()

	if running, err := a.alreadyRunningError(ctx); err != nil {
		return nil, err
	} else if running != nil {
		// Another launch was faster.
		return nil, running
	}
	// The unit may be failing and retrying, or still exiting.
	if err := stopUnit(ctx); err != nil {
		return nil, err
	}

	listener, err := api.ListenUnix(ctx, handoverSocket(config.Options.RunDir))
	if err != nil {
		return nil, err
	}

	for _, kv := range os.Environ() {
		if strings.HasPrefix(kv, "DOCKER_") || strings.HasPrefix(kv, origDockerHostVariable+"=") {
			config.Env = append(config.Env, kv)
		}
	}

	defer a.printIfSlow("weft: waiting for the router: `weft logs` shows what it is doing\n")()
	conn, started, err := acceptUnit(ctx, listener)
	if err == nil {
		greeting, err = handOverConfig(ctx, conn, config)
	}
	if err == nil {
		err = <-started
	}
	// The unit is stopped so that systemd does not retry a launch that failed.
	if err != nil {
		return nil, errors.Join(err, stopUnit(context.WithoutCancel(ctx)))
	}
	return greeting, nil
}

// lockLaunch excludes other launches from the handover socket.
func lockLaunch(runDir string) (unlock func(), err error) {
	if err := makeRunDir(runDir); err != nil {
		return nil, fmt.Errorf("create the run directory: %w", err)
	}

	path := filepath.Join(runDir, "launch.lock")
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	if unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil ||
		!sameFile(path, fmt.Sprintf("/proc/self/fd/%d", f.Fd())) {
		f.Close()
		return nil, fail("wait for it; `weft status` then shows the router", "another weft launch is in progress")
	}

	return func() {
		os.Remove(path)
		f.Close()
	}, nil
}

// acceptUnit starts the unit, returns the connection that its process makes to l, and closes l. started
// receives the result of systemd's start job.
func acceptUnit(ctx context.Context, l net.Listener) (conn net.Conn, started <-chan error, err error) {
	defer l.Close()

	job := make(chan error, 1)
	go func() {
		// Dependencies are ignored because the caller may itself be a boot script that they wait for.
		_, err := systemctl(ctx, "start", "--job-mode=ignore-dependencies", unitName)
		job <- err
		// The delay leaves time to accept a connection that is queued.
		time.AfterFunc(time.Second, func() { l.Close() })
	}()

	if conn, err = l.Accept(); err == nil {
		return conn, job, nil
	}
	switch err := <-job; {
	case ctx.Err() != nil:
		return nil, nil, ctx.Err()
	case err != nil:
		return nil, nil, fail("`weft logs` shows why", "systemd could not start the router: %w", err)
	}
	return nil, nil, errUnitSkipped
}

// serveHandover is the unit's side: if a launch is waiting, it runs the router for that launch.
func (a *app) serveHandover(ctx context.Context, startedBy startCommand) (waiting bool, err error) {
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
