package attach

import (
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"testing"

	"weft/router/statefile"
)

// A state file that release 0.1.0 wrote, and then rejected as corrupt at its next start, loads correctly.
func TestStateOfAnOlderRelease(t *testing.T) {
	f, err := os.Open("testdata/state-39c4ce5.db.gz")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(z)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, statefile.Name), b, 0o600); err != nil {
		t.Fatal(err)
	}

	state, err := statefile.Open(dir, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer state.Close()
	if state.Damaged != "" {
		t.Fatalf("the state file is reported as corrupt: %s", state.Damaged)
	}

	all, err := loadAttachments(state)
	if err != nil || len(all) != 1 {
		t.Fatalf("loaded %d containers, %v; want 1", len(all), err)
	}
	for _, a := range all {
		if len(a.Names) < 100 || len(a.Addrs) != 1 {
			t.Errorf("the container has %d names and the addresses %v, want at least 100 and one address",
				len(a.Names), a.Addrs)
		}
	}
}
