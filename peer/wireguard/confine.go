package wireguard

import (
	"errors"
	"fmt"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// deviceUser is the user and group ID of a confined device process. It is not that of nobody, whose other processes
// could kill the device or share its port. Debian and systemd assign it to no account, and it is among the 65,536 IDs
// of an unprivileged container.
const deviceUser = 65529

// deviceCapabilities are those that a device needs whenever it opens its sockets again: for their buffers, which exceed
// net.core.rmem_max, for a fwmark, and for a port below 1024.
const deviceCapabilities = 1<<unix.CAP_NET_ADMIN | 1<<unix.CAP_NET_BIND_SERVICE

// confine gives up, on all threads, the privileges that a running device does not need. After an error, the process is
// still root, and can still run the device.
func confine() error {
	// PR_SET_KEEPCAPS keeps the change of user from clearing all capabilities.
	for _, option := range []uintptr{unix.PR_SET_NO_NEW_PRIVS, unix.PR_SET_KEEPCAPS} {
		switch _, _, errno := syscall.AllThreadsSyscall6(unix.SYS_PRCTL, option, 1, 0, 0, 0, 0); {
		case errno == unix.ENOTSUP:
			return errors.New("weft was built with cgo: build it with CGO_ENABLED=0")
		case errno != 0:
			return fmt.Errorf("prctl: %w", errno)
		}
	}

	// The change of user suspends the capabilities until they are set again. So first find out whether the process may
	// set them, which a seccomp filter can forbid.
	if err := keepOnly(deviceCapabilities | 1<<unix.CAP_SETUID | 1<<unix.CAP_SETGID); err != nil {
		return err
	}

	// Even without capabilities, root can read the state directory and use Docker's socket.
	err := becomeDeviceUser()
	if err != nil {
		err = fmt.Errorf("become user %d, which needs CAP_SETUID and CAP_SETGID: %w", deviceUser, err)
	}
	return errors.Join(err, keepOnly(deviceCapabilities))
}

func becomeDeviceUser() error {
	if err := syscall.Setgroups(nil); err != nil {
		return err
	}
	if err := syscall.Setgid(deviceUser); err != nil {
		return err
	}
	return syscall.Setuid(deviceUser)
}

// keepOnly leaves the process those of the capabilities that it has, and makes them effective.
func keepOnly(capabilities uint32) error {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var sets [2]unix.CapUserData
	if err := unix.Capget(&header, &sets[0]); err != nil {
		return fmt.Errorf("read the capabilities: %w", err)
	}

	kept := sets[0].Permitted & capabilities
	sets = [2]unix.CapUserData{{Effective: kept, Permitted: kept}}
	_, _, errno := syscall.AllThreadsSyscall(unix.SYS_CAPSET,
		uintptr(unsafe.Pointer(&header)), uintptr(unsafe.Pointer(&sets)), 0)
	if errno != 0 {
		return fmt.Errorf("drop the capabilities: %w", errno)
	}
	return nil
}
