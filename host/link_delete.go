package host

import (
	"encoding/binary"
	"errors"
	"fmt"
	"syscall"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"weft/host/internal/rtnl"
)

// deleteVeth is deleteLink for a container's veth pair. It returns as soon as both ends are gone and their names are
// free. The kernel then waits for an RCU barrier before it frees their memory, which takes most of a deletion's time.
func deleteVeth(name string) error {
	l, err := rtnl.FindLink(rtnl.Host, name)
	if l == nil || err != nil {
		return err
	}
	if err := unregisterLink(l.Attrs().Index); err != nil && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("delete interface %s: %w", name, err)
	}
	return nil
}

// unregisterLink requests the deletion of an interface, and returns at the first reply. That is the echo, which
// precedes the barrier, or on kernels that send none, the acknowledgement.
func unregisterLink(index int) error {
	socket, err := nl.Subscribe(unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}

	req := nl.NewNetlinkRequest(unix.RTM_DELLINK, unix.NLM_F_ACK|unix.NLM_F_ECHO)
	msg := nl.NewIfInfomsg(unix.AF_UNSPEC)
	msg.Index = int32(index)
	req.AddData(msg)

	sent := make(chan error, 1)
	received := make(chan struct{})
	defer close(received)
	// Send runs in the background, because the kernel does all the work within the system call.
	go func() {
		defer socket.Close()
		err := socket.Send(req)
		sent <- err
		if err == nil {
			<-received
		}
	}()

	replies, _, err := socket.Receive()
	if err != nil {
		return errors.Join(<-sent, err)
	}
	for _, m := range replies {
		if m.Header.Type == unix.NLMSG_ERROR && len(m.Data) >= 4 {
			if code := int32(binary.NativeEndian.Uint32(m.Data)); code != 0 {
				return syscall.Errno(-code)
			}
		}
	}
	return nil
}
