package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"weft/internal/wait"
	"weft/platform/kube"
)

// restartDelay is the pause between a crash of the router and its next launch.
const restartDelay = time.Second

// supervisor runs the router as a child process. The userspace WireGuard device dies with the container, so a crashed
// router is restarted here and not by the kubelet.
type supervisor struct {
	weftPath        string // path of the executable
	stateDir        string
	runDir          string
	binDir, confDir string                     // for the CNI plugin; empty: the runtime's
	firstPrepared   chan struct{}              // closed when the first launch has its token
	agent           atomic.Pointer[kube.Agent] // of the running router; nil between launches
}

// run launches the router until ctx is done. A launch that never becomes ready is an error, so that Kubernetes
// shows the failure and backs off.
func (s *supervisor) run(ctx context.Context, opts kube.Options) error {
	install := opts.InstallCNI
	for {
		// The agent installs the CNI plugin only once the router is in the mesh, so that call marks a launch as
		// successful.
		joined := false
		opts.InstallCNI = func(ctx context.Context) (string, error) {
			joined = true
			return install(ctx)
		}
		err := s.launchOnce(ctx, kube.New(opts))
		if ctx.Err() != nil || !joined {
			return err
		}

		opts.Log.Warn("restarting the router", "err", err)
		if wait.Sleep(ctx, restartDelay) != nil {
			return nil
		}
	}
}

// launchOnce runs the router once, together with its agent, and returns why it exited.
func (s *supervisor) launchOnce(ctx context.Context, agent *kube.Agent) error {
	// A stored token means that an earlier launch has given this node a mesh, which it can resume.
	_, err := os.Stat(filepath.Join(s.stateDir, "token"))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	token, err := agent.Prepare(ctx, err == nil)
	if err != nil {
		return err
	}

	// The first launch lets the enforcer start.
	select {
	case <-s.firstPrepared:
	default:
		close(s.firstPrepared)
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	router := s.weftCommand(ctx, "launch", "--foreground", "--node")
	if token != "" {
		// The token goes through stdin, because every user can read a process's arguments.
		router.Args = append(router.Args, "--token-file", "-")
		router.Stdin = strings.NewReader(token)
	}
	if err := router.Start(); err != nil {
		return fmt.Errorf("start the router: %w", err)
	}

	s.agent.Store(agent)
	defer s.agent.Store(nil)

	// Whichever of the router and the agent ends first cancels ctx with its reason, and thereby stops the other.
	exited := make(chan struct{})
	go func() {
		defer close(exited)
		_ = router.Wait() // ProcessState has the result
		cancel(fmt.Errorf("the router exited: %v", router.ProcessState))
	}()

	cancel(agent.Run(ctx))
	<-exited
	return context.Cause(ctx)
}

// weftCommand prepares a weft command that writes to the pod's log, and gets SIGTERM when ctx is done.
func (s *supervisor) weftCommand(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, s.weftPath, args...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 20 * time.Second
	return cmd
}
