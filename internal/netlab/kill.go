package netlab

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Kill powers the host off: it sends SIGKILL to all of its processes, including Docker and its
// containers, and deletes its kernel WireGuard devices, which would otherwise keep answering
// handshakes and forwarding packets. The host can be used again immediately. Unlike after a reboot,
// /run, the other links and the host's underlay configuration remain.
func (h *Host) Kill() error {
	err := endMarked(h.lab.record.mark(h.name), 0)
	// The devices are deleted last, because a running router would recreate its device.
	if err == nil {
		err = h.space.do(deleteWireGuardLinks)
	}
	if err != nil {
		return fmt.Errorf("kill host %s: %w", h.name, err)
	}
	return nil
}

// deleteWireGuardLinks deletes the kernel WireGuard devices in the calling thread's network namespace.
func deleteWireGuardLinks() error {
	links, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return fmt.Errorf("open netlink: %w", err)
	}
	defer links.Close()

	all, err := links.LinkList()
	// The veths of killed containers disappear in the background, which can interrupt the dump.
	for retries := 10; retries > 0 && errors.Is(err, netlink.ErrDumpInterrupted); retries-- {
		all, err = links.LinkList()
	}
	if err != nil {
		return fmt.Errorf("list links: %w", err)
	}

	for _, link := range all {
		if link.Type() != "wireguard" {
			continue
		}
		if err := links.LinkDel(link); err != nil {
			return fmt.Errorf("delete link %s: %w", link.Attrs().Name, err)
		}
	}
	return nil
}
