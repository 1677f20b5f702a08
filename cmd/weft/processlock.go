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

// lockPollInterval is the interval between attempts to get the process lock or to reach a router that holds it.
const lockPollInterval = 50 * time.Millisecond

// errRunDirLocked means that another process holds the process lock.
var errRunDirLocked = errors.New("another weft process is using the run directory")

// lockProcess takes the process lock without waiting, and returns errRunDirLocked if another process is in the way. how
// is unix.LOCK_SH for a router, or unix.LOCK_EX for a command that works while there is none.
func lockProcess(runDir string, how int) (unlock func(), err error) {
	createdDir := !fileExists(runDir)
	if err := makeRunDir(runDir); err != nil {
		return nil, fmt.Errorf("create the run directory: %w", err)
	}

	path := filepath.Join(runDir, router.ProcessLockFile)
	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, fmt.Errorf("lock the run directory: %w", err)
	}

	if how == unix.LOCK_SH {
		// A router also takes a POSIX lock, through which findLockingRouter learns its PID.
		if err := unix.FcntlFlock(file.Fd(), unix.F_SETLK, &unix.Flock_t{Type: unix.F_RDLCK}); err != nil {
			file.Close()
			return nil, fmt.Errorf("lock the run directory: %w", err)
		}
	}
	if !tryLock(file, how) {
		file.Close()
		return nil, errRunDirLocked
	}

	return func() {
		// The last holder removes the file. Only the last holder can get the lock exclusively.
		if tryLock(file, unix.LOCK_EX) {
			os.Remove(path)
			if createdDir && how == unix.LOCK_EX {
				// A command that has created the run directory only for this lock removes it again. That fails unless
				// the directory is empty.
				os.Remove(runDir)
			}
		}
		file.Close()
	}, nil
}

// tryLock takes a lock on a file without waiting. It also fails if the previous holder has removed the file since it
// was opened, because a lock on a removed file excludes nothing.
func tryLock(file *os.File, how int) bool {
	return unix.Flock(int(file.Fd()), how|unix.LOCK_NB) == nil &&
		sameFile(file.Name(), fmt.Sprintf("/proc/self/fd/%d", file.Fd()))
}

// lockAsRouter takes the process lock for a router. It waits for a stop or reset that is in progress.
func lockAsRouter(ctx context.Context, runDir string) (unlock func(), err error) {
	for deadline := time.Now().Add(exitTimeout); ; {
		if unlock, err = lockProcess(runDir, unix.LOCK_SH); !errors.Is(err, errRunDirLocked) {
			return unlock, err
		}
		if time.Now().After(deadline) {
			return nil, fail("launch again when it has finished", "weft stop or weft reset is still running")
		}
		if err := wait.Sleep(ctx, lockPollInterval); err != nil {
			return nil, err
		}
	}
}

// findLockingRouter returns the process of a router that holds the process lock, or nil if there is none.
func findLockingRouter(runDir string) (*api.Process, error) {
	file, err := os.OpenFile(filepath.Join(runDir, router.ProcessLockFile), os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("find the router's process: %w", err)
	}
	defer file.Close()

	// F_GETLK reports the process whose POSIX lock would block a write lock, without taking one.
	lockHolder := func() (pid int, held bool) {
		lock := unix.Flock_t{Type: unix.F_WRLCK}
		held = unix.FcntlFlock(file.Fd(), unix.F_GETLK, &lock) == nil && lock.Type != unix.F_UNLCK
		return int(lock.Pid), held
	}
	pid, held := lockHolder()
	if !held {
		return nil, nil
	}

	process, err := api.OpenProcess(pid)
	// If the holder has exited meanwhile, its PID may have been reused, so check that it still holds the lock.
	if currentPID, held := lockHolder(); err == nil && (!held || currentPID != pid) {
		return nil, process.Close()
	}
	return process, err
}
