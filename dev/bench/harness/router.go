// Package harness launches real routers on the hosts of a lab and polls them, for the benchmarks hosts, churn and
// scale. The routers end with their lab, which the caller owns.
package harness

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"weft/api"
	"weft/api/workload"
	"weft/internal/netlab"
)

// Socket is the path of a router's API on its host.
const Socket = workload.DefaultRunDir + "/weft.sock"

// Router is a host that runs one build of weft. Its methods may be called concurrently, except Launch and Join.
type Router struct {
	*netlab.Host
	Binary string // an absolute path
	PID    int    // set by Launch and Join
}

// Weft runs a command of weft on the host, and returns its output without surrounding space.
func (r *Router) Weft(ctx context.Context, args ...string) (string, error) {
	out, _, err := r.RunContext(ctx, append([]string{r.Binary}, args...)...)
	return strings.TrimSpace(out), err
}

// Launch runs `weft launch`, and sets PID.
func (r *Router) Launch(ctx context.Context, flags ...string) (err error) {
	if _, err := r.Weft(ctx, append([]string{"launch"}, flags...)...); err != nil {
		return err
	}
	r.PID, err = r.ReadPID("weft.lock")
	return err
}

// Join launches the router with a mesh's token.
func (r *Router) Join(ctx context.Context, token string) error {
	const file = "/run/token"
	if err := r.WriteFile(file, []byte(token), 0o600); err != nil {
		return err
	}
	return r.Launch(ctx, "--token-file", file)
}

// Kill ends the router as a crash does.
func (r *Router) Kill() error {
	// PID 0 would select the caller's process group.
	if r.PID == 0 {
		return fmt.Errorf("%s: the router was not launched", r.Name())
	}
	return syscall.Kill(r.PID, syscall.SIGKILL)
}

// ReadPID returns the process ID in a file of the router's run directory.
func (r *Router) ReadPID(file string) (pid int, err error) {
	text, err := r.ReadFile(filepath.Join(workload.DefaultRunDir, file))
	if err != nil {
		return 0, err
	}
	if _, err := fmt.Sscan(string(text), &pid); err != nil {
		return 0, fmt.Errorf("%s: read %s: %w", r.Name(), file, err)
	}
	return pid, nil
}

// Call sends a request to one of the host's UNIX sockets, such as Socket; see [api.Client.Do].
func (r *Router) Call(ctx context.Context, socket, method, path string, in, out any) error {
	client := api.NewClient(fmt.Sprintf("/proc/%d/root%s", r.PID, socket))
	if err := client.Do(ctx, method, path, in, out); err != nil {
		return fmt.Errorf("%s: %s %s: %w", r.Name(), method, path, err)
	}
	return nil
}

// PrintLog prints the end of the router's log to standard error.
func (r *Router) PrintLog() {
	// An error is ignored, because the caller already has one to report.
	log, _, _ := r.Run(r.Binary, "logs")
	lines := strings.Split(log, "\n")
	lines = lines[max(0, len(lines)-30):]
	fmt.Fprintf(os.Stderr, "%s:\n%s\n", r.Name(), strings.Join(lines, "\n"))
}
