package wireguard

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestProcess(t *testing.T) {
	dir := t.TempDir()
	t.Run("no PID file", func(t *testing.T) {
		if _, err := readPIDFile(dir); !os.IsNotExist(err) {
			t.Errorf("readPIDFile without a PID file = %v, want os.ErrNotExist", err)
		}
	})

	// cat runs until its input is closed.
	cmd := exec.Command("cat")
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	st, err := readProcStat(cmd.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}

	proc := process{cmd.Process.Pid, st.Starttime, "0.16.0+1a2b3c4d"}
	other := process{proc.pid, proc.startTime + 1, ""}

	t.Run("PID file", func(t *testing.T) {
		if err := proc.writePIDFile(dir); err != nil {
			t.Fatal(err)
		}
		back, err := readPIDFile(dir)
		if err != nil {
			t.Fatalf("readPIDFile: %v", err)
		}
		if back != proc {
			t.Errorf("process = %v, want %v", back, proc)
		}
	})

	t.Run("FindProcess", func(t *testing.T) {
		for _, c := range []struct {
			name, file string
			pid        int
			version    string
		}{
			{"this release", fmt.Sprintln(proc.pid, proc.startTime, "0.16.0"), proc.pid, "0.16.0"},
			{"0.15.0", fmt.Sprintln(proc.pid, proc.startTime), proc.pid, ""},
			{"reused PID", fmt.Sprintln(other.pid, other.startTime, "0.16.0"), 0, ""},
			{"corrupt", "x", 0, ""},
		} {
			if err := os.WriteFile(pidPath(dir), []byte(c.file), 0o600); err != nil {
				t.Fatal(err)
			}
			if pid, version := FindProcess(dir); pid != c.pid || version != c.version {
				t.Errorf("%s: FindProcess = %d, %q; want %d, %q", c.name, pid, version, c.pid, c.version)
			}
		}
	})

	t.Run("start time tells processes apart", func(t *testing.T) {
		if !proc.isAlive() {
			t.Error("the running process is not alive")
		}
		if other.isAlive() {
			t.Error("another process with the same PID is alive")
		}
	})

	t.Run("stop spares another process with the same PID", func(t *testing.T) {
		if err := other.stop(t.Context()); err != nil {
			t.Errorf("stop: %v", err)
		}
		if !proc.isAlive() {
			t.Error("the running process was stopped")
		}
	})

	t.Run("stop", func(t *testing.T) {
		if err := proc.stop(t.Context()); err != nil {
			t.Errorf("stop: %v", err)
		}
		if proc.isAlive() {
			t.Error("the process is still alive")
		}
		// It is a zombie now, because nothing has waited for it.
		if err := cmd.Wait(); err == nil {
			t.Error("cat exited normally, want it killed by a signal")
		}
	})
}

func FuzzParseProcess(f *testing.F) {
	f.Add([]byte("4711 987654\n"))
	f.Add([]byte("-1 0"))
	f.Add([]byte("1 1"))
	f.Fuzz(func(t *testing.T, b []byte) {
		p, err := parsePIDFile(b)
		if err != nil {
			return
		}
		if p.pid <= 1 {
			t.Errorf("pid %d must never be signalled", p.pid)
		}
		text := fmt.Appendf(nil, "%d %d %s\n", p.pid, p.startTime, p.version)
		if back, err := parsePIDFile(text); err != nil || back != p {
			t.Errorf("%v does not round-trip: got %v, %v", p, back, err)
		}
	})
}

func TestDeviceEnvHasNoSecrets(t *testing.T) {
	t.Setenv("WEFT_PASSWORD", "hunter2")
	t.Setenv("WEFT_TOKEN", "weft1-secret")
	t.Setenv("WEFT_LOG_LEVEL", "debug")
	env := strings.Join(deviceEnv(), "\n")
	if strings.Contains(env, "hunter2") || strings.Contains(env, "weft1-") || !strings.Contains(env, "WEFT_LOG_LEVEL=debug") {
		t.Errorf("want WEFT_LOG_LEVEL and no secret in the environment:\n%s", env)
	}
}

func TestOpenLogRotatesLargeFile(t *testing.T) {
	path := logPath(t.TempDir())
	if err := os.WriteFile(path, make([]byte, maxLogSize+1), 0o600); err != nil {
		t.Fatal(err)
	}

	f, err := openLog(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if st, err := f.Stat(); err != nil || st.Size() != 0 || st.Mode().Perm() != 0o600 {
		t.Errorf("Stat of the new log = %v, %v; want an empty file with mode 0600", st, err)
	}
	if st, err := os.Stat(path + ".old"); err != nil || st.Size() != maxLogSize+1 {
		t.Errorf("Stat of the rotated log = %v, %v; want %d bytes", st, err, maxLogSize+1)
	}
}

func TestWireGuardLog(t *testing.T) {
	var out bytes.Buffer
	log := wireguardLog(slog.New(slog.NewTextHandler(&out, nil)))
	log.Verbosef("%s", "chatter")
	log.Errorf("send to %s", "a")
	log.Errorf("send to %s", "b")
	if s := out.String(); strings.Contains(s, "chatter") || strings.Count(s, "level=WARN") != 1 || !strings.Contains(s, "send to a") {
		t.Errorf("want one warning, for the first error, and no verbose line in the log:\n%s", s)
	}
}

func TestParseDatapath(t *testing.T) {
	for in, want := range map[string]Datapath{"": Auto, "auto": Auto, "kernel": Kernel, "userspace": Userspace, "wireguard-go": WireGuardGo} {
		if got, err := ParseDatapath(in); err != nil || got != want {
			t.Errorf("ParseDatapath(%q) = %q, %v; want %q", in, got, err, want)
		}
	}
	if _, err := ParseDatapath("fast"); err == nil {
		t.Error("accepted the unknown datapath fast")
	}
}
