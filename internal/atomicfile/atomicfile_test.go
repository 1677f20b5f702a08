package atomicfile

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestOnlyACompleteWriteReplacesTheFile(t *testing.T) {
	for name, write := range map[string]func(path, content string) error{
		"Write": func(path, content string) error { return Write(path, ".new", []byte(content)) },
		"Commit": func(path, content string) error {
			temp, err := os.Create(path + ".new")
			if err != nil {
				t.Fatal(err)
			}
			return Commit(temp, path, []byte(content))
		},
	} {
		path := filepath.Join(t.TempDir(), "file")
		if err := errors.Join(write(path, "first"), write(path, "second"), os.Symlink("/dev/full", path+".new")); err != nil {
			t.Fatal(err)
		}

		if err := write(path, "third"); err == nil {
			t.Fatalf("%s succeeded on a full disk", name)
		}
		if info, err := os.Lstat(path); err != nil || !info.Mode().IsRegular() {
			t.Fatalf("%s replaced the file after a failed write: %v", name, err)
		}
		if got, err := os.ReadFile(path); string(got) != "second" {
			t.Errorf("%s left %q, %v; want the last complete content", name, got, err)
		}
	}
}

func TestWriteRestrictsTheMode(t *testing.T) {
	defer syscall.Umask(syscall.Umask(0))
	path := filepath.Join(t.TempDir(), "file")
	if err := Write(path, ".new", nil); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the file is %v, %v; want mode 0600", info, err)
	}
}
