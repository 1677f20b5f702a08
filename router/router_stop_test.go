package router

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"weft/router/attach"
	"weft/router/membership"
)

// A reset leaves nothing in the directories, not even the keys from an interrupted write of the identity.
func TestRemoveFiles(t *testing.T) {
	opts := Options{StateDir: filepath.Join(t.TempDir(), "state"), RunDir: filepath.Join(t.TempDir(), "run")}
	for dir, names := range map[string][]string{
		opts.StateDir: {"identity", "identity.tmp", "identity.tmp-1", membership.TokenFile, "state.db", "state.db.damaged-1",
			"state.db.replaced-1", "state.db.new", "state.db.copy", machineFile},
		opts.RunDir: {"weft.lock", "mark", "mark.waited", "held-0123456789abcdef", "held-0123456789abcdef.new",
			"router.log", "router.log.old", "device.log.old", "device.pid.tmp", "portmap.json.new", "network-policy.json.tmp"},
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

// The state directory may be a link to another disk. The next launch needs the rules that a reset keeps there.
func TestRemoveFilesKeepsLinkedDirectory(t *testing.T) {
	disk, link := t.TempDir(), filepath.Join(t.TempDir(), "state")
	if err := os.Symlink(disk, link); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"identity", attach.KeptRulesFile} {
		if err := os.WriteFile(filepath.Join(disk, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	if err := removeFiles(Options{StateDir: link}); err != nil {
		t.Error(err)
	}
	if left, err := os.ReadDir(link); err != nil || len(left) != 1 || left[0].Name() != attach.KeptRulesFile {
		t.Errorf("the link leads to %v, %v; want only %s", left, err, attach.KeptRulesFile)
	}
}

func TestRemoveFilesKeepsOtherFiles(t *testing.T) {
	root := t.TempDir()
	opts := Options{StateDir: filepath.Join(root, "weft[1]"), RunDir: filepath.Join(root, "run")}
	for path, kept := range map[string]bool{
		"weft[1]/identity":      false,
		"weft1/identity":        true,
		"weft[1]/state.db.bak":  true,
		"run/.selected_editor":  true,
		"run/marketing.txt":     true,
		"run/held-packages":     true,
		"run/router.log.ticket": true,
	} {
		t.Run(path, func(t *testing.T) {
			path := filepath.Join(root, path)
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600)); err != nil {
				t.Fatal(err)
			}
			if err := removeFiles(opts); err != nil {
				t.Error(err)
			}
			if _, err := os.Stat(path); (err == nil) != kept {
				t.Errorf("the file is kept: %t, want %t", err == nil, kept)
			}
		})
	}
}

// --state-dir and --run-dir may name the same directory.
func TestRemoveFilesFromSharedDirectory(t *testing.T) {
	for _, name := range []string{membership.TokenFile, "state.db", "router.log"} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			path := filepath.Join(dir, name)
			if err := os.WriteFile(path, nil, 0o600); err != nil {
				t.Fatal(err)
			}

			if err := removeFiles(Options{StateDir: dir, RunDir: dir}); err != nil {
				t.Error(err)
			}
			if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("Stat returns %v, want the file removed", err)
			}
		})
	}
}
