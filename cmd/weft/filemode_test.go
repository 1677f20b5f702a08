package main

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// readableFile creates a file that all users can read.
func readableFile(t *testing.T, path string) *os.File {
	t.Helper()
	f, err := os.Create(path)
	if err = errors.Join(err, os.Chmod(path, 0o644)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

func wantPrivate(t *testing.T, f *os.File) {
	t.Helper()
	if info, err := f.Stat(); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%s is %v, %v; want mode 0600", f.Name(), info, err)
	}
}

func TestLogIsOnlyForRoot(t *testing.T) {
	dir, linked := t.TempDir(), t.TempDir()
	earlier := readableFile(t, filepath.Join(dir, "router.log"))
	log, err := openLog(dir)
	if err != nil {
		t.Fatal(err)
	}
	log.Close()
	wantPrivate(t, earlier)

	if err := os.Symlink(earlier.Name(), filepath.Join(linked, "router.log")); err != nil {
		t.Fatal(err)
	}
	if log, err := openLog(linked); err == nil {
		log.Close()
		t.Error("the log was opened through a symbolic link")
	}
}

// `weft client add NAME >FILE` writes a private key to a file that the shell has created.
func TestClientFileIsOnlyForItsOwner(t *testing.T) {
	out := readableFile(t, filepath.Join(t.TempDir(), "client.conf"))
	(&app{rawStdout: out}).restrictStdout()
	wantPrivate(t, out)
}

func TestTokenFileIsOnlyForItsOwner(t *testing.T) {
	for _, asJSON := range []bool{false, true} {
		out := readableFile(t, filepath.Join(t.TempDir(), "token"))
		if err := (&app{stdout: out, rawStdout: out, asJSON: asJSON}).printToken("token", "response"); err != nil {
			t.Fatal(err)
		}
		wantPrivate(t, out)
	}
}
