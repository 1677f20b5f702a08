package kernellab

import (
	"bufio"
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"weft/internal/netlab"
)

// Another program unpacks exactly what was packed: directories, links, and files of every length.
func TestArchive(t *testing.T) {
	netlab.Require(t, "busybox")
	from, to := t.TempDir(), t.TempDir()
	if err := os.MkdirAll(from+"/deep/er", 0o750); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"deep/er/0": "", "deep/1": "1", "22": "22", "333": "333", "4444": "4444", "55555": "55555"} {
		if err := os.WriteFile(filepath.Join(from, name), []byte(text), 0o640); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Symlink("deep/1", from+"/link"); err != nil {
		t.Fatal(err)
	}

	var out bytes.Buffer
	a := archive{w: bufio.NewWriter(&out), has: map[string]bool{"/": true}}
	for _, err := range []error{a.copy("/some/where", from), a.end()} {
		if err != nil {
			t.Fatal(err)
		}
	}

	unpack := exec.Command("busybox", "cpio", "-i")
	unpack.Dir, unpack.Stdin = to, &out
	if text, err := unpack.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	if text, err := exec.Command("diff", "-r", "--no-dereference", from, to+"/some/where").CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, text)
	}
	if s, err := os.Stat(to + "/some/where/deep/er"); err != nil || s.Mode().Perm() != 0o750 {
		t.Errorf("mode of a directory: %v %v", s, err)
	}
}
