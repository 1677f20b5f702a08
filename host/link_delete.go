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

// unregisterLink requests the deletion of an interface, and returns at the kernel's first reply. That is the echo of
// the request, which comes before the slow wait for an RCU barrier. Kernels that send no echo reply only with the final
// acknowledgement.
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
	// Send runs in the background, because the kernel does all the work within that system call. The goroutine closes
	// the socket once the reply has been read, or immediately after an error, which ends Receive.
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

	// An error message starts with the negated errno, which is 0 in an acknowledgement.
	for _, m := range replies {
		if m.Header.Type == unix.NLMSG_ERROR && len(m.Data) >= 4 {
			if code := int32(binary.NativeEndian.Uint32(m.Data)); code != 0 {
				return syscall.Errno(-code)
			}
		}
	}
	return nil
}
