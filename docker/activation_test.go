package docker

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func shownUnits(socket, service string, stoppedAt int) string {
	const unit = "ActiveState=%s\nInactiveEnterTimestampMonotonic=%d\n"
	return fmt.Sprintf(unit+"\n"+unit, socket, 0, service, stoppedAt)
}

func writePID(t *testing.T, path string, pid int) {
	if err := os.WriteFile(path, []byte(strconv.Itoa(pid)), 0o600); err != nil {
		t.Error(err)
	}
}

func TestOnlyAStoppedDockerIsLeftAlone(t *testing.T) {
	const noProcess = 1 << 30
	for _, c := range []struct {
		name, units string
		pid         int
		want        error
	}{
		{"no systemd", "", 0, nil},
		{"running", shownUnits("active", "active", 5), 0, nil},
		{"starting", shownUnits("active", "activating", 5), 0, nil},
		{"on demand", shownUnits("active", "inactive", 0), 0, nil},
		{"no socket unit", shownUnits("inactive", "inactive", 5), 0, nil},
		{"started manually", shownUnits("active", "inactive", 5), os.Getpid(), nil},
		{"stopping", shownUnits("active", "deactivating", 0), os.Getpid(), errStopped},
		{"stopped", shownUnits("active", "inactive", 5), 0, errStopped},
		{"killed after the stop timeout", shownUnits("active", "failed", 5), noProcess, errStopped},
	} {
		a := activation{pidFile: filepath.Join(t.TempDir(), "docker.pid"), queryUnits: func() string { return c.units }}
		if c.pid != 0 {
			writePID(t, a.pidFile, c.pid)
		}
		if err := a.checkDialable(); !errors.Is(err, c.want) {
			t.Errorf("%s: got %v, want %v", c.name, err, c.want)
		}
	}
}

func TestClientDoesNotConnectToAStoppedDocker(t *testing.T) {
	e := newFakeEngine(t)
	c := newClient(t, e.socket)
	var units atomic.Value
	units.Store(shownUnits("active", "inactive", 5))
	c.activation.pidFile = filepath.Join(t.TempDir(), "docker.pid")
	c.activation.queryUnits = func() string { return units.Load().(string) }

	if _, err := c.List(t.Context()); !errors.Is(err, ErrUnavailable) || !errors.Is(err, errStopped) {
		t.Errorf("List = %v, want ErrUnavailable and errStopped", err)
	}
	w := watch(t, c)
	w.next(Event{Kind: Lost})

	conn, err := c.Dial(t.Context())
	if err != nil {
		t.Fatalf("a user's request must start Docker: %v", err)
	}
	conn.Close()

	units.Store(shownUnits("active", "activating", 5))
	writePID(t, c.activation.pidFile, os.Getpid())
	w.next(Event{Kind: Connected})
}

func TestClientDoesNotTakePodmanForDocker(t *testing.T) {
	e := newFakeEngine(t)
	for name, want := range map[string]error{"podman.sock": ErrPodman, "other.sock": nil} {
		dir := t.TempDir()
		target := filepath.Join(dir, name)
		link := filepath.Join(dir, "docker.sock")
		if err := errors.Join(os.Symlink(e.socket, target), os.Symlink(target, link)); err != nil {
			t.Fatal(err)
		}
		if _, err := newClient(t, link).Ping(t.Context()); !errors.Is(err, want) {
			t.Errorf("Ping through a link to %s = %v, want %v", name, err, want)
		}
	}
}

func TestStartIsNoticedByThePIDFile(t *testing.T) {
	a := activation{pidFile: filepath.Join(t.TempDir(), "docker.pid")}
	writePID(t, a.pidFile, os.Getppid())
	synctest.Test(t, func(t *testing.T) {
		const stoppedFor = startRecheckInterval / 2
		time.AfterFunc(stoppedFor, func() { writePID(t, a.pidFile, os.Getpid()) })
		began := time.Now()
		a.awaitStart(context.Background(), a.daemonPID())
		if d := time.Since(began); d < stoppedFor || d > stoppedFor+startPollInterval {
			t.Errorf("returned after %v of virtual time", d)
		}
	})
}
