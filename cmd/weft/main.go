// Command weft is a WireGuard overlay network for Docker hosts, with built-in DNS service discovery.
//
// One binary contains three programs:
//
//   - the CLI, which calls the router's API over a UNIX socket;
//   - the router (the weft daemon), which `weft launch` starts under systemd, in the foreground, or in the
//     background through the hidden `router` command;
//   - the userspace WireGuard device, run by the hidden `device` command in a process that outlives the router.
//
// This package parses flags into [router.Options], handles signals and prints errors. It contains no mesh
// logic. Data goes to stdout, and diagnostics (`weft: error: …`, `weft: hint: …`) go to stderr. The exit status
// is 0 on success, 1 on failure and 2 for a usage error.
package main

import (
	"context"
	"io"
	"net"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"weft/api"
	"weft/cmd/weft/internal/settings"
	"weft/internal/platform/cni"
	"weft/internal/relisten"
	"weft/internal/terminal"
	"weft/router"
	"weft/router/doctor"
	"weft/router/report"
)

func main() {
	if cni.Invoked() {
		os.Exit(cni.Main(context.Background()))
	}
	os.Exit(newApp().run(untilSignal(), os.Args[1:]))
}

// untilSignal returns a context that the first signal cancels, for a graceful shutdown. A second signal kills the
// process.
func untilSignal() context.Context {
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // nohup ignores it
		signals = append(signals, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	context.AfterFunc(ctx, func() {
		// Closing a terminal delivers SIGHUP twice, from the kernel and from the shell. That must not count as a
		// second signal.
		signal.Ignore(syscall.SIGHUP)
		stop()
	})
	return ctx
}

// app holds the dependencies and shared flags of all commands. Tests replace the dependencies.
type app struct {
	stdin          *os.File
	stdout, stderr io.Writer
	rawStdout      io.Writer // stdout without the escaping of control characters
	euid           func() int
	newDaemon      func(router.Options) (daemon, error)
	checkDatapath  func(router.Options) error
	stopOffline    func(router.Options) error
	resetOffline   func(o router.Options, force bool) error
	stopped        func(router.Options) (doctor.Stopped, error)

	runDir  string          // --run-dir
	asJSON  bool            // --json
	layers  settings.Layers // where the flags got their values
	started bool            // the command line passed validation

	keptNetworks []string // the Docker networks that a reset has left
}

// daemon is the part of [router.Router] that launch uses.
type daemon interface {
	Run(ctx context.Context) error // blocks, then releases what New acquired
	Close() error                  // releases it if Run is never called
	Ready() <-chan struct{}        // closed once the router is ready
	Done() <-chan struct{}         // closed when an API request stops the router
	// WaitJoined blocks until the router has joined its mesh, or knows that it must wait for it. Call it after
	// Ready. An error means that the launch has failed.
	WaitJoined(ctx context.Context) error
	Summary() []string           // the launch message, after WaitJoined; contains no secret
	Keep()                       // commits the state that a successful launch wrote
	Measured() report.Report     // for metrics, after Ready
	Inherited() router.Inherited // after Ready
	Routes() []api.Route
	// Listen opens the listener of a setting, or retries if the router may run without it.
	Listen(ctx context.Context, setting, address string, open relisten.Open) (net.Listener, error)
}

func newApp() *app {
	return &app{
		stdin: os.Stdin, stdout: os.Stdout, stderr: standardError(),
		euid:          os.Geteuid,
		newDaemon:     func(o router.Options) (daemon, error) { return router.New(o) },
		checkDatapath: router.CheckDatapath,
		stopOffline:   router.StopOffline,
		resetOffline:  router.ResetOffline,
		stopped:       router.Stopped,
	}
}

// withoutReturns strips the carriage returns that a script with Windows line endings leaves on arguments.
func withoutReturns(args []string) []string {
	out := []string{} // cobra treats nil as os.Args
	for i, arg := range args {
		// readSecret needs the password verbatim.
		isPassword := i > 0 && args[i-1] == "--password"
		if strings.HasPrefix(arg, "--password=") || isPassword {
			out = append(out, arg)
		} else if clean := strings.TrimSuffix(arg, "\r"); clean != "" || arg == "" {
			out = append(out, clean)
		}
	}
	return out
}

// run executes one command line and returns its exit status.
func (a *app) run(ctx context.Context, args []string) int {
	// Output includes text from images and other hosts, so every command's is escaped here.
	a.rawStdout, a.stdout, a.stderr = a.stdout, terminal.Writer{Raw: a.stdout}, terminal.Writer{Raw: a.stderr}
	root := newRootCmd(a)
	args = withoutReturns(args)
	if err := checkSeparateBool(root, args); err != nil {
		printError(a.stderr, err)
		return exitCode(err)
	}
	root.SetArgs(args)
	root.SetOut(a.stdout)
	root.SetErr(a.stderr)
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil {
		return 0
	}
	if !a.started { // cobra rejected the command line
		err = asUsage(cmd, err)
	}
	printError(a.stderr, err)
	return exitCode(err)
}
