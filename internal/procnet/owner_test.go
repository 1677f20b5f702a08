package procnet

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// listen returns the address of a listener that accepts nothing, so its connections stay in its backlog.
func listen(t *testing.T, addr string) netip.AddrPort {
	t.Helper()
	l, err := net.Listen("tcp", addr)
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { l.Close() })
	return l.Addr().(*net.TCPAddr).AddrPort()
}

// connect returns a socket of the given family that is connected to server, and its local address. Unless device is
// empty, the socket is bound to it.
func connect(t *testing.T, family int, device string, server netip.AddrPort) (*os.File, netip.AddrPort) {
	t.Helper()
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Skip(err)
	}
	socket := os.NewFile(uintptr(fd), "socket")
	t.Cleanup(func() { socket.Close() })
	if device != "" {
		if err := unix.BindToDevice(fd, device); err != nil {
			t.Skip(err)
		}
	}

	var to unix.Sockaddr = &unix.SockaddrInet6{Addr: server.Addr().As16(), Port: int(server.Port())}
	if family == unix.AF_INET {
		to = &unix.SockaddrInet4{Addr: server.Addr().As4(), Port: int(server.Port())}
	}
	if err := unix.Connect(fd, to); err != nil {
		t.Fatal(err)
	}

	from, err := unix.Getsockname(fd)
	switch from := from.(type) {
	case *unix.SockaddrInet4:
		return socket, netip.AddrPortFrom(netip.AddrFrom4(from.Addr), uint16(from.Port))
	case *unix.SockaddrInet6:
		return socket, netip.AddrPortFrom(netip.AddrFrom16(from.Addr).Unmap(), uint16(from.Port))
	}
	t.Fatal(err)
	return nil, netip.AddrPort{}
}

func TestFindOwner(t *testing.T) {
	for _, c := range []struct {
		name, server, device string
		family               int
	}{
		{"IPv4", "127.0.0.1:0", "", unix.AF_INET},
		{"IPv6", "[::1]:0", "", unix.AF_INET6},
		{"dual-stack", "127.0.0.1:0", "", unix.AF_INET6},
		{"bound to the interface", "127.0.0.1:0", "lo", unix.AF_INET},
	} {
		t.Run(c.name, func(t *testing.T) {
			server := listen(t, c.server)
			socket, client := connect(t, c.family, c.device, server)
			var stat unix.Stat_t
			if err := unix.Fstat(int(socket.Fd()), &stat); err != nil {
				t.Fatal(err)
			}

			want := fmt.Sprint(os.Geteuid(), "/", stat.Ino)
			if uid, inode := FindOwner(client, server); uid+"/"+inode != want {
				t.Errorf("got %s/%s, want %s", uid, inode, want)
			}
			_, noDiag := netlink.SocketDiagTCP(uint8(c.family))
			if _, _, err := lookUpOwner(client, server); err != nil && noDiag == nil {
				t.Errorf("the lookup fell back on the tables: %v", err)
			}

			// The kernel keeps a closed socket for a while, as root's.
			socket.Close()
			if uid, inode := FindOwner(client, server); uid+inode != "" {
				t.Errorf("a closed socket has the owner %s/%s, want none", uid, inode)
			}
		})
	}
}

// A client that has reset its connection must not pass for a server that listens on the client's port.
func TestListenerOwnsNoConnection(t *testing.T) {
	if uid, inode := FindOwner(listen(t, "127.0.0.1:0"), listen(t, "127.0.0.1:0")); uid+inode != "" {
		t.Errorf("got %s/%s, want no owner", uid, inode)
	}
}
