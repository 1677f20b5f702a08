package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"weft/cmd/weft/internal/settings"
)

// launchFD is the background router's end of the socket pair for the launch handshake.
const launchFD = 3

// abortTimeout is how long a router may take to exit after its launch was interrupted.
const abortTimeout = 15 * time.Second

// startInBackground starts the router in a new process and session. Once the router is ready, it returns the greeting:
// the lines that the launch prints.
func (a *app) startInBackground(ctx context.Context, config settings.Config) (greeting []string, err error) {
	log, err := openLog(config.Options.RunDir)
	if err != nil {
		return nil, err
	}
	defer log.Close()

	exe, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("locate the weft executable: %w", err)
	}

	// The configuration holds the mesh secret, so it travels over a socket pair, not in arguments or variables.
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("create socket pair: %w", err)
	}
	launchEnd, routerEnd := os.NewFile(uintptr(fds[0]), "launch"), os.NewFile(uintptr(fds[1]), "router")
	defer launchEnd.Close()

	// ExtraFiles begins at descriptor 3. The new session detaches the router from this terminal.
	child := &exec.Cmd{
		Path:        exe,
		Args:        []string{os.Args[0], "router"},
		Env:         childEnviron(os.Environ()),
		Dir:         "/",
		Stdout:      log,
		Stderr:      log,
		ExtraFiles:  []*os.File{launchFD - 3: routerEnd},
		SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	err = child.Start()
	// Close our copy of the router's end. Otherwise, reads would block instead of failing when the router exits.
	routerEnd.Close()
	if err != nil {
		return nil, fmt.Errorf("start the router: %w", err)
	}

	defer a.printIfSlow("weft: waiting for the router, which logs to " + log.Name() + "\n")()
	greeting, err = handOverConfig(ctx, launchEnd, config)
	if err == nil {
		return greeting, child.Process.Release()
	}

	// The launch was interrupted. The router sees the socket close, and rolls back.
	if errors.Is(err, ctx.Err()) {
		return nil, errors.Join(err, reapAborted(child))
	}

	// The router has failed. Wait for it, so that it has cleaned up when this command returns.
	exitErr := child.Wait()
	// errRouterExited means that it has exited without a report. Any other error is its own report of why it failed.
	if !errors.Is(err, errRouterExited) {
		return nil, err
	}
	if exitErr != nil {
		return nil, fail("see the log: "+log.Name(), "%w: %w", errRouterExited, exitErr)
	}
	return nil, fail("see the log: "+log.Name(), "%w", errRouterExited)
}

// withholdInheritedFiles keeps the files that this process has inherited from the processes that it starts. Those
// outlive the launch, and would hold a lock or a pipe of its caller for as long as they run.
func withholdInheritedFiles() error {
	entries, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return fmt.Errorf("list open files: %w", err)
	}
	for _, e := range entries {
		if fd, err := strconv.Atoi(e.Name()); err == nil && fd > unix.Stderr {
			unix.CloseOnExec(fd)
		}
	}
	return nil
}

// reapAborted waits for the router of an aborted launch to exit, and kills it after abortTimeout.
func reapAborted(child *exec.Cmd) error {
	kill := time.AfterFunc(abortTimeout, func() { child.Process.Kill() })
	defer kill.Stop()
	err := child.Wait()
	if s, ok := errors.AsType[*exec.ExitError](err); ok && s.Exited() {
		return nil // a non-zero status is expected after an interrupt
	}
	return err
}

// maxLogSize is the size in bytes above which a launch rotates the log.
const maxLogSize = 1 << 20

// openLog opens RUN-DIR/router.log, which only root may read, for appending. It first rotates a log above maxLogSize.
func openLog(runDir string) (*os.File, error) {
	if err := makeRunDir(runDir); err != nil {
		return nil, fmt.Errorf("create the run directory: %w", err)
	}

	path := filepath.Join(runDir, "router.log")
	if info, err := os.Lstat(path); err == nil && info.Size() > maxLogSize {
		if err := os.Rename(path, path+".old"); err != nil {
			return nil, fmt.Errorf("rotate the log: %w", err)
		}
	}

	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open log: %w", err)
	}

	// The mode of OpenFile applies only to a new file.
	if err := f.Chmod(0o600); err != nil {
		return nil, errors.Join(fmt.Errorf("open log: %w", err), f.Close())
	}
	return f, nil
}

var errAbandoned = errors.New("weft launch exited before this router was ready")

// serveBackgroundLaunch runs the router's side of a background launch.
func (a *app) serveBackgroundLaunch(ctx context.Context) error {
	conn := os.NewFile(launchFD, "launch")
	if info, err := conn.Stat(); err != nil || info.Mode().Type() != os.ModeSocket {
		return fail("weft start; on a new host, use weft launch",
			"weft router is an internal command that weft launch runs")
	}

	// The device process outlives the router, and must not keep the socket open.
	unix.CloseOnExec(launchFD)
	return a.newServer(startCommand{}).serveLaunch(ctx, conn)
}
