package procnet

import (
	"encoding/binary"
	"net/netip"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// FindOwner returns the user and the inode of the TCP socket that is connected from local to remote over loopback, or
// empty strings. It skips a socket that its process has closed, which the kernel lists as root's.
func FindOwner(local, remote netip.AddrPort) (uid, inode string) {
	if uid, inode, err := lookUpOwner(local, remote); err == nil {
		return uid, inode
	}

	// A kernel without the module tcp_diag reports the same error as for a missing socket. Its tables still work,
	// although reading them takes milliseconds.
	for _, table := range []string{"tcp", "tcp6"} {
		// Other threads may be in a container's network namespace.
		if f, err := os.Open("/proc/thread-self/net/" + table); err == nil {
			uid, inode = ownerInTable(f, local, remote)
			f.Close()
		}
		if uid != "" {
			break
		}
	}
	return uid, inode
}

// socketID is struct inet_diag_sockid of sock_diag(7). Its ports and addresses are in network byte order.
type socketID struct {
	LocalPort, RemotePort [2]byte
	Local, Remote         [16]byte
	Interface             uint32
	Cookie                uint64
}

// diagRequest is a netlink message with a struct inet_diag_req_v2.
type diagRequest struct {
	Header           unix.NlMsghdr
	Family, Protocol uint8
	_                [6]byte // the extensions and states, which only a dump needs
	ID               socketID
}

// diagReply is a netlink message with a struct inet_diag_msg.
type diagReply struct {
	Header     unix.NlMsghdr
	_          [4]byte // the family, state and timers
	ID         socketID
	_          [12]byte // a timer, and the lengths of the queues
	UID, Inode uint32
}

const (
	loopbackIndex = 1         // in every network namespace
	anyCookie     = 1<<64 - 1 // INET_DIAG_NOCOOKIE
)

// lookUpOwner implements FindOwner with one lookup in the kernel's hash table of connections.
func lookUpOwner(local, remote netip.AddrPort) (uid, inode string, err error) {
	// With the interface, the lookup also finds a socket that is bound to it. IPv4 includes dual-stack sockets.
	request := diagRequest{Family: unix.AF_INET6, Protocol: unix.IPPROTO_TCP}
	request.ID = socketID{Interface: loopbackIndex, Cookie: anyCookie}
	if local.Addr().Is4() {
		request.Family = unix.AF_INET
	}
	binary.BigEndian.PutUint16(request.ID.LocalPort[:], local.Port())
	binary.BigEndian.PutUint16(request.ID.RemotePort[:], remote.Port())
	copy(request.ID.Local[:], local.Addr().AsSlice())
	copy(request.ID.Remote[:], remote.Addr().AsSlice())

	reply, err := exchangeDiag(request)
	// If there is no such connection, the kernel returns a listener on the local port, which has no remote port.
	if err != nil || reply.Inode == 0 || reply.ID.RemotePort != request.ID.RemotePort {
		return "", "", err
	}
	return strconv.FormatUint(uint64(reply.UID), 10), strconv.FormatUint(uint64(reply.Inode), 10), nil
}

// exchangeDiag sends a request for one socket, and returns the kernel's description of it.
func exchangeDiag(request diagRequest) (reply diagReply, err error) {
	// The kernel queues its reply during the write, so the read need not wait.
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return reply, err
	}
	defer unix.Close(fd)

	request.Header = unix.NlMsghdr{
		Len:   uint32(binary.Size(request)),
		Type:  unix.SOCK_DIAG_BY_FAMILY,
		Flags: unix.NLM_F_REQUEST,
	}
	packet, _ := binary.Append(nil, binary.NativeEndian, request) // cannot fail for a struct of fixed size
	if _, err := unix.Write(fd, packet); err != nil {
		return reply, err
	}

	// The read discards the attributes that follow the struct.
	packet = make([]byte, binary.Size(reply))
	n, err := unix.Read(fd, packet)
	if err != nil {
		return reply, err
	}
	_, err = binary.Decode(packet[:n], binary.NativeEndian, &reply)
	if err != nil || reply.Header.Type != unix.SOCK_DIAG_BY_FAMILY {
		return reply, unix.ENOENT
	}
	return reply, nil
}
