package wireguard

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"weft/internal/atomicfile"
	"weft/internal/hint"
)

// The environment variable readyFDEnv names the descriptor on which the device process reports readyOK, or its error,
// to its parent.
const (
	readyFDEnv = "WEFT_DEVICE_READY_FD"
	readyOK    = "ready"
)

// maxLogSize is the size above which the device log is rotated at the next start.
const maxLogSize = 1 << 20

func pidPath(runDir string) string { return filepath.Join(runDir, "device.pid") }
func logPath(runDir string) string { return filepath.Join(runDir, "device.log") }

// startProcess starts the device process, and returns its pid once its control socket is listening. The process has a
// session of its own, so that no signal to the router's group or terminal reaches it.
func startProcess(ctx context.Context, opts Options) (pid int, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("start the device process: %w", err)
		}
	}()

	if err := os.MkdirAll(opts.RunDir, 0o755); err != nil {
		return 0, err
	}
	log, err := openLog(logPath(opts.RunDir))
	if err != nil {
		return 0, err
	}
	defer log.Close()

	// The child reports the result of its startup on this pipe.
	readEnd, writeEnd, err := os.Pipe()
	if err != nil {
		return 0, err
	}
	defer readEnd.Close()

	args := append(slices.Clip(opts.Executable[1:]),
		"--interface", opts.Interface,
		"--mtu", strconv.Itoa(opts.MTU),
		"--run-dir", opts.RunDir,
		"--datapath", string(opts.Datapath))
	cmd := exec.Command(opts.Executable[0], args...)
	cmd.Dir = "/"
	cmd.Env = deviceEnv()
	cmd.Stdout, cmd.Stderr = log, log
	cmd.ExtraFiles = []*os.File{writeEnd}
	cmd.SysProcAttr = &unix.SysProcAttr{Setsid: true}
	err = cmd.Start()
	// With this copy closed, the read below ends as soon as the child closes the pipe or exits.
	writeEnd.Close()
	if err != nil {
		return 0, err
	}

	answer, err := awaitReady(ctx, readEnd)
	if err == nil && answer == readyOK {
		opts.Log.Info("started the userspace WireGuard process", "pid", cmd.Process.Pid)
		// Do not wait for the child, which must outlive this process. If it exits first, reapChild collects the
		// zombie. Release overwrites Pid, so it is read first.
		pid := cmd.Process.Pid
		return pid, cmd.Process.Release()
	}

	// The startup has failed or timed out. A process that is left running would keep the interface's name. Without
	// CAP_KILL, one that has already changed to its unprivileged user cannot be killed. The next Open adopts it.
	if !errors.Is(cmd.Process.Kill(), os.ErrPermission) {
		_ = cmd.Wait()
	}
	switch {
	case err != nil:
		return 0, fmt.Errorf("%w (see %s)", err, logPath(opts.RunDir))
	case answer == "":
		return 0, fmt.Errorf("it exited with %v (see %s)", cmd.ProcessState, logPath(opts.RunDir))
	}

	// The child has sent its error, with an optional hint after a NUL byte.
	text, remedy, _ := strings.Cut(answer, "\x00")
	return 0, hint.Wrap(errors.New(text), remedy)
}

// awaitReady returns what the device process writes to the pipe until it closes it. It waits at most startTimeout.
func awaitReady(ctx context.Context, r *os.File) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { r.SetReadDeadline(time.Unix(1, 0)) })()

	b, err := io.ReadAll(io.LimitReader(r, 4096))
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = fmt.Errorf("it is not ready: %w", context.Cause(ctx))
	}
	return string(b), err
}

// deviceEnv returns the environment of the device process. The router's own may hold the mesh secret (WEFT_PASSWORD,
// WEFT_TOKEN), so only harmless variables are inherited.
func deviceEnv() []string {
	// Descriptor 3 is ExtraFiles[0], which follows stdin, stdout and stderr.
	env := []string{readyFDEnv + "=3"}
	inherited := []string{"PATH", "WEFT_LOG_LEVEL", "WEFT_LOG_FORMAT", "GOTRACEBACK", "GOCOVERDIR", "GOMEMLIMIT"}
	for _, name := range inherited {
		if v, ok := os.LookupEnv(name); ok {
			env = append(env, name+"="+v)
		}
	}
	return env
}

// openLog opens a log for appending. It rotates a large one first, because the run directory is in memory on most
// hosts.
func openLog(path string) (*os.File, error) {
	if st, err := os.Stat(path); err == nil && st.Size() > maxLogSize {
		if err := os.Rename(path, path+".old"); err != nil {
			return nil, err
		}
	}
	return os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
}

// process identifies a process by pid and start time, since pids are reused.
type process struct {
	pid       int
	startTime uint64 // clock ticks after boot, field 22 of /proc/PID/stat (proc(5))
	version   string // of weft; empty: 0.15.0 or earlier
}

// FindProcess returns the PID of the device process, or 0 if there is none in this PID namespace. version is its
// [ServeOptions.Version], which releases up to 0.15.0 leave empty.
func FindProcess(runDir string) (pid int, version string) {
	proc, err := readPIDFile(runDir)
	if err != nil || !proc.isAlive() {
		return 0, ""
	}
	return proc.pid, proc.version
}

// readPIDFile reads the pid file: "PID START VERSION\n". Routers of 0.15.0 and earlier reject the third field, and so
// end the process by deleting its interface. That matters, because their unit may not signal another user's process.
func readPIDFile(runDir string) (process, error) {
	b, err := os.ReadFile(pidPath(runDir))
	if err != nil {
		return process{}, err
	}
	return parsePIDFile(b)
}

func parsePIDFile(b []byte) (process, error) {
	fields := strings.Fields(string(b))
	if len(fields) < 2 {
		return process{}, errors.New("parse pid file: want a pid and a start time")
	}
	pid, err1 := strconv.ParseInt(fields[0], 10, 32)
	start, err2 := strconv.ParseUint(fields[1], 10, 64)
	if err := errors.Join(err1, err2); err != nil || pid <= 1 {
		return process{}, errors.New("parse pid file: want a pid and a start time")
	}
	return process{int(pid), start, strings.Join(fields[2:], " ")}, nil
}

// writePIDFile replaces the pid file atomically.
func (p process) writePIDFile(runDir string) error {
	return atomicfile.Write(pidPath(runDir), ".tmp", fmt.Appendf(nil, "%d %d %s\n", p.pid, p.startTime, p.version))
}

// isAlive reports whether p is still running. A zombie counts until its last thread has exited, because the threads
// hold the interface and the socket.
func (p process) isAlive() bool {
	st, err := readProcStat(p.pid)
	running := st.State != "Z" && st.State != "X"
	return err == nil && st.Starttime == p.startTime && (running || st.NumThreads > 1)
}

// stop terminates p, kills it after half of changeTimeout, and waits for it to exit.
func (p process) stop(ctx context.Context) error {
	handle, err := os.FindProcess(p.pid)
	if err != nil {
		return fmt.Errorf("find process %d: %w", p.pid, err)
	}
	defer handle.Release()

	// Check the start time after opening the handle. If the handle is a pidfd, a reused pid cannot then be signalled.
	if !p.isAlive() {
		return nil
	}
	if err := handle.Signal(unix.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("stop process %d: %w", p.pid, err)
	}

	graceCtx, cancel := context.WithTimeout(ctx, changeTimeout/2)
	defer cancel()
	for p.isAlive() {
		// Once the grace period is over, each further iteration sends SIGKILL.
		if sleepBetweenPolls(graceCtx) != nil {
			handle.Kill()
			if err := sleepBetweenPolls(ctx); err != nil && p.isAlive() {
				return fmt.Errorf("stop process %d: %w", p.pid, err)
			}
		}
	}
	return nil
}

func readProcStat(pid int) (procfs.ProcStat, error) {
	p, err := procfs.NewProc(pid)
	if err != nil {
		return procfs.ProcStat{}, err
	}
	return p.Stat()
}

// reapChild collects a child that has exited, and returns false if it is still running. Zero means no child.
func reapChild(pid int) bool {
	if pid <= 0 {
		return true
	}
	got, err := unix.Wait4(pid, nil, unix.WNOHANG, nil)
	return got == pid || err == unix.ECHILD
}
