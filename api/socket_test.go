package api

import (
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
)

func TestSocketMode(t *testing.T) {
	_, socket := start(t, Options{})
	info, err := os.Stat(socket)
	if err != nil || info.Mode() != os.ModeSocket|0o660 {
		t.Errorf("socket mode = %v, %v; want a socket with 0660", info.Mode(), err)
	}
	if e, err := os.ReadDir(filepath.Dir(socket)); err != nil || len(e) != 1 {
		t.Errorf("beside the socket: %v, %v", e, err)
	}
}

func TestStaleSocketIsReplaced(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "weft.sock")
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket, Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	l.SetUnlinkOnClose(false)
	// As after kill -9, the file exists, but nothing listens.
	l.Close()

	start(t, Options{Socket: socket, Routes: routes()})
	var text string
	if err := NewClient(socket).Do(t.Context(), "GET", "/both", nil, &text); err != nil {
		t.Error(err)
	}
}

func TestLiveSocketIsRefused(t *testing.T) {
	_, socket := start(t, Options{Routes: routes()})
	s, err := New(Options{Socket: socket})
	if err != nil {
		t.Fatal(err)
	}

	err = s.Run(t.Context())
	if e, ok := errors.AsType[*Error](err); !ok || !strings.Contains(e.Error(), "already running") || e.Hint() == "" {
		t.Errorf("Run on a live socket = %v, want \"already running\" with a hint", err)
	}

	var text string
	if err := NewClient(socket).Do(t.Context(), "GET", "/both", nil, &text); err != nil {
		t.Errorf("the first server is gone: %v", err)
	}
}

func TestSocketPathRefused(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, []byte("precious"), 0o600); err != nil {
		t.Fatal(err)
	}

	for path, want := range map[string]string{
		file: "not a socket",
		filepath.Join(dir, strings.Repeat("x", 120)): "too long",
		filepath.Join(dir, "none", "s"):              "no such file",
	} {
		s, err := New(Options{Socket: path})
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Run(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", path, err, want)
		}
	}

	if b, _ := os.ReadFile(file); string(b) != "precious" {
		t.Error("the file was overwritten")
	}
}

func TestClientWithoutRouter(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "weft.sock")
	err := NewClient(socket).Do(t.Context(), "GET", "/report", nil, nil)
	if e, ok := errors.AsType[*Error](err); !errors.Is(err, ErrNotRunning) || !ok || !strings.Contains(e.Hint(), "weft start") {
		t.Errorf("request without a socket = %v, want ErrNotRunning with the hint weft start", err)
	}

	l, lerr := net.ListenUnix("unix", &net.UnixAddr{Name: socket, Net: "unix"})
	if lerr != nil {
		t.Fatal(lerr)
	}
	l.SetUnlinkOnClose(false)
	l.Close()
	if err := NewClient(socket).Do(t.Context(), "GET", "/report", nil, nil); !errors.Is(err, ErrNotRunning) {
		t.Errorf("request to a stale socket = %v, want ErrNotRunning", err)
	}
}

func TestClientOfDyingRouter(t *testing.T) {
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		c, err := l.Accept()
		if err == nil {
			c.Read(make([]byte, 1))
			c.Close()
		}
	}()

	err = NewClient(l.Addr().String()).Do(t.Context(), "GET", "/report", nil, nil)
	if e, ok := errors.AsType[*Error](err); !ok || !strings.Contains(e.Error(), "closed the connection") {
		t.Errorf("request to a dying router = %v, want \"closed the connection\"", err)
	}
}

func TestProcessWait(t *testing.T) {
	_, socket := start(t, Options{}) // in this process, which does not exit
	self, err := NewClient(socket).Process(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer self.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if self.pidfd < 0 {
		t.Fatal("this process was not found")
	}
	if err := self.Wait(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("Wait for a live process: %v", err)
	}

	child := exec.Command("sh", "-c", "read x")
	in, err := child.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	process, err := OpenProcess(child.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	defer process.Close()

	brief, cancel := context.WithTimeout(t.Context(), 250*time.Millisecond) // longer than one poll
	defer cancel()
	if err := process.Wait(brief); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Wait for a child that is still running: %v", err)
	}

	in.Close()
	if err := process.Wait(t.Context()); err != nil {
		t.Error(err)
	}
	child.Wait()
}

func TestOpenProcessWhoseIDAThreadHasReused(t *testing.T) {
	threads, err := os.ReadDir("/proc/self/task")
	if err != nil || len(threads) < 2 {
		t.Fatalf("this process has the threads %v, %v; want at least 2", threads, err)
	}

	for _, thread := range threads {
		id, _ := strconv.Atoi(thread.Name())
		if id == os.Getpid() {
			continue
		}
		if p, err := OpenProcess(id); err != nil || p.PID != 0 {
			t.Errorf("thread %d: got %+v, %v, want a process that has exited", id, p, err)
		}
	}
}
