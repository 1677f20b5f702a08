package userspace

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// TUN_F_USO4 and TUN_F_USO6 enable UDP segmentation offload on a TUN interface.
const (
	offloadUSO4 = 0x20
	offloadUSO6 = 0x40
)

// tunQueue is one queue of the TUN interface. With offloads, it carries TCP and UDP packets larger than the MTU in
// both directions, which this package segments and coalesces.
type tunQueue struct {
	fd         int
	udpOffload bool // UDP segmentation offload is enabled, which needs Linux 6.2
}

// openTUNQueue creates a TUN interface and returns its first queue. With multiQueue, each further call adds a queue.
func openTUNQueue(name string, multiQueue bool) (*tunQueue, error) {
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: "/dev/net/tun", Err: err}
	}

	l := &tunQueue{fd: fd}
	if err := l.configure(name, multiQueue); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return l, nil
}

// configure attaches the descriptor to the named interface, which the kernel creates if necessary, and enables the
// offloads.
func (q *tunQueue) configure(name string, multiQueue bool) error {
	req, err := unix.NewIfreq(name)
	if err != nil {
		return fmt.Errorf("name the interface: %w", err)
	}

	// IFF_VNET_HDR puts a virtio header, which describes the offloads, before each packet.
	flags := unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR
	if multiQueue {
		flags |= unix.IFF_MULTI_QUEUE
	}
	req.SetUint16(uint16(flags))
	if err := unix.IoctlIfreq(q.fd, unix.TUNSETIFF, req); err != nil {
		return fmt.Errorf("create the interface: %w", err)
	}

	// A kernel without UDP segmentation offload refuses the whole request, so the second one asks only for TCP.
	const tcpOffloads = unix.TUN_F_CSUM | unix.TUN_F_TSO4 | unix.TUN_F_TSO6
	if unix.IoctlSetInt(q.fd, unix.TUNSETOFFLOAD, tcpOffloads|offloadUSO4|offloadUSO6) == nil {
		q.udpOffload = true
		return nil
	}
	if err := unix.IoctlSetInt(q.fd, unix.TUNSETOFFLOAD, tcpOffloads); err != nil {
		return fmt.Errorf("set the offloads of the interface: %w", err)
	}
	return nil
}

// setMTU sets the MTU of an interface.
func setMTU(name string, mtu int) error {
	return onInterface(name, func(fd int, r *unix.Ifreq) error {
		r.SetUint32(uint32(mtu))
		return unix.IoctlIfreq(fd, unix.SIOCSIFMTU, r)
	})
}

func mtuOf(name string) (mtu int, err error) {
	err = onInterface(name, func(fd int, r *unix.Ifreq) error {
		defer func() { mtu = int(r.Uint32()) }()
		return unix.IoctlIfreq(fd, unix.SIOCGIFMTU, r)
	})
	return mtu, err
}

func onInterface(name string, f func(fd int, r *unix.Ifreq) error) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	r, err := unix.NewIfreq(name)
	if err != nil {
		return err
	}
	return f(fd, r)
}
