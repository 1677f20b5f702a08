package router

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"weft/api"
	"weft/router/expose"

	"golang.org/x/sys/unix"
)

// runLock is the lock of the run directory.
type runLock struct {
	file *os.File // nil: not taken
	// orderly is true if the next router should see a clean exit rather than a crash.
	orderly bool
}

// takeLock ensures that this is the only router in the run directory. The lock file holds the router's PID and is
// removed on a clean exit, so an unlocked file means that the last router crashed.
func (r *Router) takeLock() (crashed bool, err error) {
	path := filepath.Join(r.o.RunDir, "weft.lock")
	f, err := waitLock(path)
	if err != nil {
		pid, _ := os.ReadFile(path)
		if errors.Is(err, unix.EWOULDBLOCK) {
			return false, &api.Error{
				Msg:  fmt.Sprintf("a router is already running here (pid %s)", strings.TrimSpace(string(pid))),
				Code: 409,
				Tip:  "`weft connect PEER` adds peers to it, `weft stop` stops it",
			}
		}
		return false, fmt.Errorf("lock %s: %w", path, err)
	}
	r.lock = runLock{f, true}
	before := make([]byte, 16)
	n, _ := f.ReadAt(before, 0)
	if err := f.Truncate(0); err != nil {
		return false, fmt.Errorf("write lock: %w", err)
	}
	if _, err := f.WriteAt([]byte(strconv.Itoa(os.Getpid())+"\n"), 0); err != nil {
		return false, fmt.Errorf("write lock: %w", err)
	}
	r.lock.orderly = n == 0 // a previous crash counts until this router has run
	return n > 0, nil
}

// waitLock opens and locks the file. A router that was just signaled holds its lock a moment longer,
// so a held lock is retried for a second. One that has closed its API socket may be draining its ports, and gets that
// much longer.
func waitLock(path string) (*os.File, error) {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for give := time.Now().Add(time.Second); ; <-tick.C {
		f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
		if err != nil {
			return nil, err
		}
		if err = tryLock(f); err == nil {
			return f, nil
		}
		f.Close()
		late := time.Since(give)
		if !errors.Is(err, unix.EWOULDBLOCK) || late > exitTime {
			return nil, err
		}
		if late > 0 && servesAPI(filepath.Dir(path)) {
			return nil, err
		}
	}
}

// exitTime is how long a router may take to exit after a signal.
const exitTime = 2 * expose.DrainTime

func servesAPI(runDir string) bool {
	c, err := net.Dial("unix", filepath.Join(runDir, "weft.sock"))
	if err == nil {
		c.Close()
	}
	return err == nil
}

// tryLock locks f. A router removes its lock file when it exits, and a lock on a removed file excludes
// no other router, so that counts as a lock that is still held.
func tryLock(f *os.File) error {
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return err
	}
	opened, err := f.Stat()
	if err != nil {
		return err
	}
	if current, err := os.Stat(f.Name()); err != nil || !os.SameFile(opened, current) {
		return unix.EWOULDBLOCK
	}
	return nil
}
