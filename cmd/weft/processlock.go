package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"weft/api"
	"weft/internal/wait"
	"weft/router"
)

// A router has neither its socket nor its own lock while it starts or restarts itself, so their absence does not
// prove that there is none. Its process therefore holds a shared lock on RUN-DIR/process.lock throughout, and
// `weft stop` and `weft reset` hold the lock exclusively while they work without a router.
//
// flock does not reveal who holds a lock, so a router also takes a POSIX read lock on the file, which does.

// lockPoll is the interval between attempts to get the process lock or to reach a router that holds it.
const lockPoll = 50 * time.Millisecond

// errLocked means that another process holds the process lock.
var errLocked = errors.New("another weft process is using the run directory")

// lockProcess takes the process lock without waiting. how is unix.LOCK_SH or unix.LOCK_EX.
func lockProcess(runDir string, how int) (unlock func(), err error) {
	_, err = os.Stat(runDir)
	created := err != nil
	if err := makeRunDir(runDir); err != nil {
		return nil, fmt.Errorf("create the run directory: %w", err)
	}
	path := filepath.Join(runDir, router.ProcessLockFile)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, fmt.Errorf("lock the run directory: %w", err)
	}
	take := func(how int) bool { // a lock on a removed file excludes nothing
		return unix.Flock(int(f.Fd()), how|unix.LOCK_NB) == nil &&
			sameFile(path, fmt.Sprintf("/proc/self/fd/%d", f.Fd()))
	}
	if how == unix.LOCK_SH {
		if err := unix.FcntlFlock(f.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_RDLCK}); err != nil {
			f.Close()
			return nil, fmt.Errorf("lock the run directory: %w", err)
		}
	}
	if !take(how) {
		f.Close()
		return nil, errLocked
	}
	return func() {
		if take(unix.LOCK_EX) { // this is the last holder
			os.Remove(path)
			if created && how == unix.LOCK_EX {
				os.Remove(runDir) // fails unless it is empty
			}
		}
		f.Close()
	}, nil
}

// lockAsRouter takes the process lock for a router. It waits for a stop or reset that is in progress.
func lockAsRouter(ctx context.Context, runDir string) (unlock func(), err error) {
	for deadline := time.Now().Add(endTimeout); ; {
		if unlock, err = lockProcess(runDir, unix.LOCK_SH); !errors.Is(err, errLocked) {
			return unlock, err
		}
		if time.Now().After(deadline) {
			return nil, fail("launch again when it has finished", "weft stop or weft reset is still running")
		}
		if err := wait.Sleep(ctx, lockPoll); err != nil {
			return nil, err
		}
	}
}

// lockingRouter returns the process of a router that holds the process lock, or nil if there is none.
func lockingRouter(runDir string) (*api.Process, error) {
	f, err := os.OpenFile(filepath.Join(runDir, router.ProcessLockFile), os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("find the router's process: %w", err)
	}
	defer f.Close()
	holder := func() (pid int, held bool) {
		lock := unix.Flock_t{Type: unix.F_WRLCK}
		held = unix.FcntlFlock(f.Fd(), unix.F_GETLK, &lock) == nil && lock.Type != unix.F_UNLCK
		return int(lock.Pid), held
	}
	pid, held := holder()
	if !held {
		return nil, nil
	}
	p, err := api.OpenProcess(pid)
	if again, held := holder(); err == nil && (!held || again != pid) { // it has exited, so its PID may be reused
		return nil, p.Close()
	}
	return p, err
}
