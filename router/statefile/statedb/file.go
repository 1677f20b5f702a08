package statedb

import (
	"fmt"
	"os"
	"path/filepath"

	"weft/internal/atomicfile"
)

// WriteFile atomically replaces path with a file of mode 0600, and syncs it. It is for state that is kept beside the
// database.
func WriteFile(path string, b []byte) error {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*") // 0600
	if err == nil {
		err = atomicfile.Commit(f, path, b)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", filepath.Base(path), err)
	}
	return syncDir(filepath.Dir(path))
}

// RemoveFile removes a file, if it exists. what names the file in the error.
func RemoveFile(path, what string) error {
	if err := os.Remove(path); err != nil && !os.IsNotExist(err) {
		return fmt.Errorf("remove %s: %w", what, err)
	}
	return nil
}

// Dir returns the directory of an open database.
func (d *DB) Dir() string { return filepath.Dir(d.bolt.Path()) }
