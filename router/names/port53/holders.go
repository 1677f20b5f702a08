package port53

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"weft/dns"
	"weft/host"
)

// otherHolder names another program whose socket keeps the DNS server from binding a port of 169.254.53.1, or
// returns "".
func (o Options) otherHolder(port uint16) string {
	at := netip.AddrPortFrom(host.BridgeAddr, port)
	if o.Inherited[at.String()] != nil || (!inUse(unix.SOCK_DGRAM, at) && !inUse(unix.SOCK_STREAM, at)) {
		return ""
	}

	holders := dns.PortOwners(at)
	if len(holders) == 0 {
		return "another program"
	}
	return strings.Join(slices.DeleteFunc(holders, isSelf), " and ")
}

// perAddressHolder names another program that will probably want port 53 of 169.254.53.1 when it restarts, or returns
// "". BIND, and dnsmasq with bind-interfaces, bind every address that exists when they start, 127.0.0.1 included. The
// resolvers of libvirt, LXD and Podman omit that address, and a cache on loopback has no other.
func perAddressHolder() string {
	return strings.Join(slices.DeleteFunc(dns.PerAddressOwners(53), isSelf), " and ")
}

// inUse reports whether binding an IPv4 address fails because of another socket. The host need not have the address
// yet. Other errors are left for the DNS server to report.
func inUse(socketType int, at netip.AddrPort) bool {
	fd, err := unix.Socket(unix.AF_INET, socketType|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)

	err = unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_FREEBIND, 1)
	// Package net sets this option too, and thereby ignores closed connections.
	if err == nil && socketType == unix.SOCK_STREAM {
		err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1)
	}
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrInet4{Addr: at.Addr().As4(), Port: int(at.Port())})
	}
	return errors.Is(err, unix.EADDRINUSE)
}

// isSelf reports whether a holder is this process, or a forwarder, which has copies of its sockets.
func isSelf(holder string) bool {
	return strings.HasPrefix(holder, "weft (pid ") || strings.HasSuffix(holder, fmt.Sprintf("(pid %d)", os.Getpid()))
}

// LeaveCommand makes weft release port 53.
const LeaveCommand = "weft set --port-53 leave"

// Explain names the programs that keep another server from binding port 53 of an address, which may be unspecified,
// and says how to free the port. Both results are empty unless weft's DNS server is one of those programs.
func (d Decision) Explain(at netip.Addr) (problem, hint string) {
	// If the DNS server does not bind port 53, a socket of this process is a published port.
	if d.Reason != "" || d.opts.NoDNS {
		return "", ""
	}
	holders := dns.PortOwners(netip.AddrPortFrom(at, 53))
	if !slices.ContainsFunc(holders, isSelf) {
		return "", ""
	}

	problem, hint = "port 53 is in use by weft's own DNS server", LeaveCommand
	if d.opts.Explicit {
		hint += " --reset dns-listen-address; that discards the addresses that you gave weft's DNS server"
	}
	if others := strings.Join(slices.DeleteFunc(holders, isSelf), " and "); others != "" {
		problem += ", and by " + others
		hint += "; also make " + others + " release the port"
	}
	return problem, hint
}
