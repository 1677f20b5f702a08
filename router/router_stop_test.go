package router

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"weft/router/internal/membership"
)

// A reset leaves nothing in the directories, not even the keys from an interrupted write of the identity.
func TestRemoveFiles(t *testing.T) {
	opts := Options{StateDir: filepath.Join(t.TempDir(), "state"), RunDir: filepath.Join(t.TempDir(), "run")}
	for dir, names := range map[string][]string{
		opts.StateDir: {"identity", "identity.tmp", "identity.tmp-1", membership.TokenFile, "state.db", "state.db.damaged-1"},
		opts.RunDir:   {"weft.lock", "mark", "held-1"},
	} {
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}

	if err := removeFiles(opts); err != nil {
		t.Error(err)
	}
	for _, dir := range []string{opts.StateDir, opts.RunDir} {
		if left, err := os.ReadDir(dir); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s still has %v, %v; want it removed", dir, left, err)
		}
	}
}
