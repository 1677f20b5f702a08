package netns

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// ID identifies the network namespace at path (/proc/PID/ns/net or a bind mount of it) as "dev:inode". Paths
// with the same ID refer to the same namespace. An ID may be reused after its namespace is destroyed.
func ID(path string) (string, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return "", fmt.Errorf("inspect network namespace: %w", &os.PathError{Op: "stat", Path: path, Err: err})
	}
	return fmt.Sprintf("%d:%d", st.Dev, st.Ino), nil
}

// Is reports whether path is a network namespace. Docker creates a plain file first, and mounts the namespace
// on it later.
func Is(path string) bool {
	var st unix.Statfs_t
	return unix.Statfs(path, &st) == nil && st.Type == unix.NSFS_MAGIC
}

// Find returns the ID of the network namespace mounted at path as a process with the given
// root directory, such as /proc/PID/root, sees it. It returns "" while no namespace is mounted there.
func Find(root, path string) (string, error) {
	dir, err := unix.Open(root, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", &os.PathError{Op: "open", Path: root, Err: err}
	}
	defer unix.Close(dir)

	// Absolute symbolic links, such as /var/run, must resolve within that root too.
	fd, err := unix.Openat2(dir,
		path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EAGAIN) {
		return "", nil
	}
	if err != nil {
		return "", &os.PathError{Op: "open", Path: root + path, Err: err}
	}
	defer unix.Close(fd)

	open := fmt.Sprintf("/proc/self/fd/%d", fd)
	if !Is(open) {
		return "", nil
	}
	return ID(open)
}
