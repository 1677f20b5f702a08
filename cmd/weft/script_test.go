package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"weft/api"
	"weft/api/routerclient"
	"weft/mesh/secret"
)

var update = flag.Bool("update", false, "rewrite what the scripts in testdata expect")

func TestScripts(t *testing.T) {
	// Under nohup, child processes would inherit the ignored SIGHUP, so install a handler instead.
	// It is never removed: with -count, later runs would not detect that the signal is ignored again.
	if signal.Ignored(syscall.SIGHUP) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	}

	testscript.Run(t, testscript.Params{
		Dir: "testdata",
		Setup: func(env *testscript.Env) error {
			// Scripts run in parallel, each with a run directory of its own.
			env.Setenv("WEFT_RUN_DIR", filepath.Join(env.WorkDir, "run"))
			env.Setenv("WEFT_STATE_DIR", filepath.Join(env.WorkDir, "state"))
			env.Setenv("WEFT_HTTP_ADDR", "")
			env.Setenv("WEFT_METRICS_ADDR", "")
			// Without this, every program takes a second to exit under -race.
			env.Setenv("GORACE", "atexit_sleep_ms=0")
			// The router would create this directory.
			if err := os.Mkdir(filepath.Join(env.WorkDir, "state"), 0o700); err != nil {
				return err
			}

			s := secret.New()
			env.Setenv("MESH", s.MeshID().String()) // the mesh of the fake router and of TOKEN
			env.Setenv("TOKEN", secret.Token{Secret: s, Endpoints: []string{"host1:6783", "192.0.2.1:7000"}}.Encode())
			env.Setenv("BARETOKEN", secret.Token{Secret: s}.Encode())
			env.Setenv("OTHERTOKEN", secret.Token{Secret: secret.New(), Endpoints: []string{"host9"}}.Encode())
			env.Defer(func() { endRouter(env.WorkDir) })
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"status":  scriptStatus,
			"await":   scriptAwait,
			"gone":    scriptGone,
			"mode":    scriptMode,
			"asked":   scriptAsked,
			"told":    scriptTold,
			"hidden":  scriptHidden,
			"hangup":  scriptHangup,
			"manager": scriptManager,
		},
		UpdateScripts: *update,
	})
}

// scriptStatus runs a program that must exit with the given code: `status 2 weft`.
func scriptStatus(ts *testscript.TestScript, _ bool, args []string) {
	want, err := strconv.Atoi(args[0])
	ts.Check(err)

	got := 0
	if err := ts.Exec(args[1], args[2:]...); err != nil {
		exit, ok := errors.AsType[*exec.ExitError](err)
		if !ok {
			ts.Fatalf("%v", err)
		}
		got = exit.ExitCode()
	}
	if got != want {
		ts.Fatalf("exit code %d, want %d", got, want)
	}
}

// scriptAwait waits until a file exists: `await run/pid`.
func scriptAwait(ts *testscript.TestScript, _ bool, args []string) {
	poll(ts, args[0]+" to appear", func() bool {
		_, err := os.Stat(ts.MkAbs(args[0]))
		return err == nil
	})
}

// scriptGone waits until the process whose PID is in a file has exited.
func scriptGone(ts *testscript.TestScript, _ bool, args []string) {
	pid := strings.TrimSpace(ts.ReadFile(args[0]))
	poll(ts, "process "+pid+" to end", func() bool {
		// An orphan that is never reaped remains a zombie.
		b, err := os.ReadFile("/proc/" + pid + "/stat")
		return err != nil || strings.Contains(string(b), ") Z ")
	})
}

// scriptHangup sends SIGHUP, which testscript's kill does not support: `hangup run/pid`.
func scriptHangup(ts *testscript.TestScript, _ bool, args []string) {
	pid, err := strconv.Atoi(strings.TrimSpace(ts.ReadFile(args[0])))
	ts.Check(err)
	ts.Check(syscall.Kill(pid, syscall.SIGHUP))
}

// scriptManager runs a program in the background until the test ends, as a service manager does, and waits for its
// readiness notification: `manager weft-fake launch --foreground`.
func scriptManager(ts *testscript.TestScript, _ bool, args []string) {
	path := ts.MkAbs("notify")
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	ts.Check(err)
	defer socket.Close()

	program, err := exec.LookPath(args[0])
	ts.Check(err)
	cmd := exec.Command(program, args[1:]...)
	cmd.Dir = ts.MkAbs(".")
	cmd.Env = []string{notifyVariable + "=" + path}
	for _, name := range []string{"PATH", "HOME", "WEFT_RUN_DIR", "WEFT_STATE_DIR", "GORACE", "FAKE"} {
		cmd.Env = append(cmd.Env, name+"="+ts.Getenv(name))
	}
	cmd.Env = append(cmd.Env, "WEFT_HTTP_ADDR=", "WEFT_METRICS_ADDR=")
	ts.Check(cmd.Start())
	ts.Defer(func() { cmd.Process.Signal(syscall.SIGTERM); cmd.Wait() })

	b := make([]byte, 64)
	ts.Check(socket.SetReadDeadline(time.Now().Add(15 * time.Second)))
	n, err := socket.Read(b)
	ts.Check(err)
	if string(b[:n]) != "READY=1" {
		ts.Fatalf("it said %q", b[:n])
	}
}

// scriptMode checks the permissions of a file: `mode 600 run/router.log`.
func scriptMode(ts *testscript.TestScript, _ bool, args []string) {
	info, err := os.Stat(ts.MkAbs(args[1]))
	ts.Check(err)
	if got := fmt.Sprintf("%o", info.Mode().Perm()); got != args[0] {
		ts.Fatalf("%s has mode %s, want %s", args[1], got, args[0])
	}
}

// scriptAsked checks the last request that the router received.
func scriptAsked(ts *testscript.TestScript, _ bool, args []string) {
	if got := ts.ReadFile("run/asked"); got != args[0] {
		ts.Fatalf("asked %s, want %s", got, args[0])
	}
}

// scriptTold checks an option that the router was launched with: `told Port 6783`.
func scriptTold(ts *testscript.TestScript, _ bool, args []string) {
	var o map[string]any
	c := api.NewClient(routerclient.Socket(ts.Getenv("WEFT_RUN_DIR")))
	ts.Check(c.Do(context.Background(), "GET", "/options", nil, &o))
	if got := fmt.Sprint(o[args[0]]); got != args[1] {
		ts.Fatalf("%s is %q, want %q", args[0], got, args[1])
	}
}

// scriptHidden checks that a text does not appear in the running router's arguments or environment, or
// in any file that it wrote.
func scriptHidden(ts *testscript.TestScript, _ bool, args []string) {
	proc := "/proc/" + strings.TrimSpace(ts.ReadFile("run/pid"))
	files := []string{proc + "/cmdline", proc + "/environ"}
	ts.Check(filepath.WalkDir(ts.MkAbs("run"), func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.Type().IsRegular() {
			files = append(files, path)
		}
		return err
	}))

	for _, f := range files {
		b, err := os.ReadFile(f)
		ts.Check(err)
		if f == proc+"/environ" {
			if !strings.Contains(string(b), "WEFT_RUN_DIR=") {
				ts.Fatalf("%s is not that of the router", f)
			}
			// The script's own variables are in there too.
			b = []byte(strings.ReplaceAll(string(b), "\x00TOKEN=", "\x00"))
			b = []byte(strings.Replace(string(b), "\x00"+ts.Getenv("TOKEN")+"\x00", "\x00", 1))
		}
		if strings.Contains(string(b), args[0]) {
			ts.Fatalf("%s shows the secret", f)
		}
	}
}

func poll(ts *testscript.TestScript, what string, done func() bool) {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	deadline := time.After(2 * time.Minute)
	for !done() {
		select {
		case <-tick.C:
		case <-deadline:
			ts.Fatalf("waited two minutes for %s", what)
		}
	}
}

// endRouter kills a router that a failed script has left running.
func endRouter(dir string) {
	b, err := os.ReadFile(filepath.Join(dir, "run", "pid"))
	if err != nil {
		return
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		return
	}

	if env, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid)); err == nil && strings.Contains(string(env), dir) {
		syscall.Kill(pid, syscall.SIGKILL)
	}
}
