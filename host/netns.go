package host

import (
	"context"
	"errors"
	"syscall"

	"weft/host/netns"
)

// NetNSID identifies the network namespace at path (/proc/PID/ns/net or a bind mount of it) as "dev:inode". Paths
// with the same ID refer to the same namespace. An ID may be reused after its namespace is destroyed.
func NetNSID(path string) (string, error) { return netns.ID(path) }

// IsNetNS reports whether path is a network namespace. Docker creates a plain file first, and mounts the namespace
// on it later.
func IsNetNS(path string) bool { return netns.Is(path) }

// FindNetNS returns the NetNSID of the network namespace mounted at path as a process with the given
// root directory, such as /proc/PID/root, sees it. It returns "" while no namespace is mounted there.
func FindNetNS(root, path string) (string, error) { return netns.Find(root, path) }

// RunInside calls f on a thread in a container's network namespace. Sockets that f opens stay in that namespace.
func RunInside(netNS string, f func() error) error { return netns.RunInside(netNS, f) }

// ReadContainerFile reads a file of at most limit bytes as the process pid sees it. The container
// controls that path, so symbolic links resolve within its root, only regular files on ordinary file
// systems are opened, and the call returns when ctx ends.
func ReadContainerFile(ctx context.Context, pid int, path string, limit int64) ([]byte, error) {
	return netns.ReadFile(ctx, pid, path, limit)
}

// isGone reports whether an error means that the container exited during the operation.
func isGone(err error) bool {
	return errors.Is(err, syscall.ENODEV) || errors.Is(err, syscall.ENOENT)
}
