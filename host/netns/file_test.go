package netns

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestReadInRoot(t *testing.T) {
	outside := t.TempDir()
	root := filepath.Join(outside, "root")
	err := errors.Join(
		os.Mkdir(root, 0o755),
		os.WriteFile(outside+"/file", []byte("host"), 0o644),
		os.WriteFile(root+"/file", []byte("inside"), 0o644),
		os.WriteFile(root+"/large", make([]byte, 11), 0o644),
		os.Symlink("/file", root+"/absolute"),
		os.Symlink("../file", root+"/relative"),
		os.Symlink(outside+"/file", root+"/host"),
		unix.Mkfifo(root+"/fifo", 0o644))
	if err != nil {
		t.Fatal(err)
	}

	for _, name := range []string{"/file", "/absolute", "/relative"} {
		if got, err := readInRoot(root, name, 10); string(got) != "inside" || err != nil {
			t.Errorf("readInRoot(%s) = %q, %v; want inside", name, got, err)
		}
	}

	for name, want := range map[string]error{"/host": fs.ErrNotExist, "/fifo": errNotRegular, "/": errNotRegular} {
		if got, err := readInRoot(root, name, 10); !errors.Is(err, want) {
			t.Errorf("%s: %q, %v; want %v", name, got, err, want)
		}
	}
	if _, err := readInRoot(root, "/large", 10); err == nil {
		t.Error("a file above the limit was read")
	}
	if _, err := ReadFile(t.Context(), os.Getpid(), "/proc/self/status", 1<<20); !errors.Is(err, errNotRegular) {
		t.Errorf("a file of /proc: %v", err)
	}
}
