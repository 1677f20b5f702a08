package router

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// The next router opens the lock file just before the previous one removes it and exits.
func TestLockOfRemovedFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "weft.lock")
	previous, err := openAndLock(path)
	if err != nil {
		t.Fatal(err)
	}
	early, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer early.Close()

	if err := errors.Join(os.Remove(path), previous.Close()); err != nil {
		t.Fatal(err)
	}
	if err := tryLock(early); !errors.Is(err, unix.EWOULDBLOCK) {
		t.Errorf("locking the removed file: %v", err)
	}

	next, err := openAndLock(path)
	if err != nil {
		t.Fatal(err)
	}
	defer next.Close()
	if err := tryLock(early); !errors.Is(err, unix.EWOULDBLOCK) {
		t.Errorf("locking the replaced file: %v", err)
	}
}
