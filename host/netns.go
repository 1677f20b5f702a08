package host

import (
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"sync"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// NetNSID identifies the network namespace at path (/proc/PID/ns/net or a bind mount of it) as "dev:inode". Paths
// with the same ID refer to the same namespace. An ID may be reused after its namespace is destroyed.
func NetNSID(path string) (string, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return "", fmt.Errorf("inspect network namespace: %w", &os.PathError{Op: "stat", Path: path, Err: err})
	}
	return fmt.Sprintf("%d:%d", st.Dev, st.Ino), nil
}

// IsNetNS reports whether path is a network namespace. Docker creates a plain file first, and mounts the namespace
// on it later.
func IsNetNS(path string) bool {
	var st unix.Statfs_t
	return unix.Statfs(path, &st) == nil && st.Type == unix.NSFS_MAGIC
}

// FindNetNS returns the NetNSID of the network namespace mounted at path as a process with the given
// root directory, such as /proc/PID/root, sees it. It returns "" while no namespace is mounted there.
func FindNetNS(root, path string) (string, error) {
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
	if !IsNetNS(open) {
		return "", nil
	}
	return NetNSID(open)
}

// sandbox is an open network namespace of a container.
type sandbox struct {
	ns netns.NsHandle
	nl *netlink.Handle

	closing sync.RWMutex // see whileOpen
}

// openSandbox opens a container's network namespace. It rejects the host's own.
func openSandbox(path string) (*sandbox, error) {
	id, err := NetNSID(path)
	if err != nil {
		return nil, err
	}
	if own, err := NetNSID("/proc/thread-self/ns/net"); err == nil && own == id {
		return nil, fmt.Errorf("network namespace %s is the host's own: cannot attach a container with host networking",
			path)
	}
	ns, err := netns.GetFromPath(path)
	if err != nil {
		return nil, fmt.Errorf("open network namespace %s: %w", path, err)
	}
	nl, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		ns.Close()
		return nil, fmt.Errorf("open netlink socket in %s: %w", path, err)
	}
	return &sandbox{ns: ns, nl: nl}, nil
}

func (s *sandbox) close() {
	s.closing.Lock()
	defer s.closing.Unlock()
	s.nl.Close()
	s.ns.Close()
}

// whileOpen calls f and delays close until it returns, or fails with net.ErrClosed. Callers that may race with close
// need it: a closed descriptor can be reused for another namespace, and a closed netlink handle acts on the host.
func (s *sandbox) whileOpen(f func() error) error {
	s.closing.RLock()
	defer s.closing.RUnlock()
	if !s.ns.IsOpen() {
		return net.ErrClosed
	}
	return f()
}

// run calls f on a dedicated thread in the sandbox. A namespace's sysctls are accessible only from a thread inside
// it.
func (s *sandbox) run(f func() error) error {
	return onOwnThread(func() error {
		enter := func() error { return netns.Set(s.ns) }
		if err := s.whileOpen(enter); err != nil {
			return err
		}
		return f()
	})
}

// onOwnThread calls f on a thread that exits afterwards, so that f may change the thread's namespaces.
func onOwnThread(f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread()
		if unix.Gettid() == unix.Getpid() {
			// The main thread never exits, so it would keep the sandbox alive. Keeping it locked forces f onto
			// another thread.
			defer runtime.UnlockOSThread()
			done <- onOwnThread(f)
			return
		}
		done <- f() // still locked, so the thread ends
	}()
	return <-done
}

// isGone reports whether an error means that the container exited during the operation.
func isGone(err error) bool {
	return errors.Is(err, syscall.ENODEV) || errors.Is(err, syscall.ENOENT)
}
