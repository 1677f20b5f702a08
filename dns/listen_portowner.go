package dns

import (
	"cmp"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"weft/internal/procnet"
)

// PortOwner returns the process whose socket conflicts with an address, as "NAME (pid N)", or "" if none is
// visible.
func PortOwner(network string, a netip.AddrPort) string {
	for _, table := range []string{network, network + "6"} {
		firstInode := cmp.Or(findSockets(readSockets(table), a, false)...)
		if who := processesOf(firstInode); len(who) > 0 {
			return who[0]
		}
	}
	return ""
}

// PortOwners is like [PortOwner], but returns every such process, for both UDP and TCP. An unspecified address
// conflicts with all others.
func PortOwners(a netip.AddrPort) []string {
	return processesOf(findSockets(readSockets("udp", "udp6", "tcp", "tcp6"), a, a.Addr().IsUnspecified())...)
}

// PerAddressOwners names the processes that have a UDP port both on 127.0.0.1 and on an IPv4 address outside loopback.
func PerAddressOwners(port uint16) []string {
	loopback, others := perAddressSockets(readSockets("udp"), port)
	if len(loopback) == 0 || len(others) == 0 {
		return nil
	}
	outside := processesOf(others...)
	return slices.DeleteFunc(processesOf(loopback...), func(p string) bool { return !slices.Contains(outside, p) })
}

// readSockets returns the listening sockets in some tables of /proc/net. A kernel without IPv6 lacks two of them.
func readSockets(tables ...string) (sockets []procnet.Socket) {
	for _, table := range tables {
		if f, err := os.Open("/proc/net/" + table); err == nil {
			sockets = append(sockets, procnet.Listening(f)...)
			f.Close()
		}
	}
	return sockets
}

// perAddressSockets returns the inodes of the IPv4 sockets with a port: those on 127.0.0.1, and those on specific
// addresses outside loopback.
func perAddressSockets(sockets []procnet.Socket, port uint16) (loopback, others []string) {
	for _, s := range sockets {
		switch addr := s.Local.Addr(); {
		case s.Local.Port() != port, addr.IsUnspecified():
		case addr == localhost:
			loopback = append(loopback, s.Inode)
		case !addr.IsLoopback():
			others = append(others, s.Inode)
		}
	}
	return loopback, others
}

// findSockets returns the inodes of the sockets that are bound to a or to the wildcard address. With anyAddr, only the
// port must match.
func findSockets(sockets []procnet.Socket, a netip.AddrPort, anyAddr bool) (inodes []string) {
	for _, s := range sockets {
		conflicts := anyAddr || s.Local.Addr().IsUnspecified() || s.Local.Addr() == a.Addr().WithZone("")
		if conflicts && s.Local.Port() == a.Port() {
			inodes = append(inodes, s.Inode)
		}
	}
	return inodes
}

// processesOf names the processes that have any of these sockets open.
func processesOf(inodes ...string) (processes []string) {
	fds, _ := filepath.Glob("/proc/[0-9]*/fd/*")
	for _, fd := range fds {
		// The descriptor may have been closed by now.
		target, _ := os.Readlink(fd)
		// The link of a socket reads "socket:[INODE]", and its path is /proc/PID/fd/N.
		inode, isSocket := strings.CutPrefix(target, "socket:[")
		if isSocket && slices.Contains(inodes, strings.TrimSuffix(inode, "]")) {
			processes = append(processes, processName(strings.Split(fd, "/")[2]))
		}
	}
	return slices.Compact(processes)
}

func processName(pid string) string {
	name, err := os.ReadFile("/proc/" + pid + "/comm")
	if err != nil {
		return "pid " + pid
	}
	return fmt.Sprintf("%s (pid %s)", strings.TrimSpace(string(name)), pid)
}
