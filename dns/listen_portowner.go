package dns

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"fmt"
	"io"
	"iter"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Holder returns the process whose socket conflicts with an address, as "NAME (pid N)", or "" if none is
// visible.
func Holder(network string, a netip.AddrPort) string {
	for _, family := range []string{"", "6"} {
		f, err := os.Open("/proc/net/" + network + family)
		if err != nil {
			continue
		}
		inode := findSocket(f, a)
		f.Close()
		if who := processesOf(inode); len(who) > 0 {
			return who[0]
		}
	}
	return ""
}

// Holders is like [Holder], but returns every such process, for both UDP and TCP. An unspecified address
// conflicts with all others.
func Holders(a netip.AddrPort) []string {
	var inodes []string
	for _, table := range []string{"udp", "udp6", "tcp", "tcp6"} {
		f, err := os.Open("/proc/net/" + table)
		if err != nil {
			continue
		}
		inodes = append(inodes, findSockets(f, a, a.Addr().IsUnspecified())...)
		f.Close()
	}
	return processesOf(inodes...)
}

// PerAddressHolders names the processes that have a UDP port both on 127.0.0.1 and on an IPv4 address outside loopback.
func PerAddressHolders(port uint16) []string {
	f, err := os.Open("/proc/net/udp")
	if err != nil {
		return nil
	}
	defer f.Close()

	loopback, others := perAddressSockets(f, port)
	if len(loopback) == 0 || len(others) == 0 {
		return nil
	}
	outside := processesOf(others...)
	return slices.DeleteFunc(processesOf(loopback...), func(p string) bool { return !slices.Contains(outside, p) })
}

// perAddressSockets returns the inodes of the unconnected sockets with a port in an IPv4 table of /proc/net: those on
// 127.0.0.1, and those on specific addresses outside loopback.
func perAddressSockets(table io.Reader, port uint16) (loopback, others []string) {
	for local, inode := range unconnectedSockets(table, port) {
		// The table prints an address as a 32-bit word in host byte order.
		hex, _, _ := strings.Cut(local, ":")
		word, err := strconv.ParseUint(hex, 16, 32)
		addr, _ := netip.AddrFromSlice(binary.NativeEndian.AppendUint32(nil, uint32(word)))
		switch {
		case err != nil, addr.IsUnspecified():
		case addr == netip.AddrFrom4([4]byte{127, 0, 0, 1}):
			loopback = append(loopback, inode)
		case !addr.IsLoopback():
			others = append(others, inode)
		}
	}
	return loopback, others
}

// findSocket returns the inode of the first unconnected socket that is bound to a or to the wildcard address
// in a /proc/net table (proc_net_tcp.rst), or "".
func findSocket(table io.Reader, a netip.AddrPort) string {
	return cmp.Or(findSockets(table, a, false)...)
}

// findSockets is like findSocket, but returns all such sockets. With anyAddr, only the port must match.
func findSockets(table io.Reader, a netip.AddrPort, anyAddr bool) (inodes []string) {
	var conflicting []string
	for _, addr := range []netip.Addr{a.Addr(), netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		conflicting = append(conflicting, procAddr(addr, a.Port()))
	}

	for local, inode := range unconnectedSockets(table, a.Port()) {
		if anyAddr || slices.Contains(conflicting, local) {
			inodes = append(inodes, inode)
		}
	}
	return inodes
}

// unconnectedSockets yields the local address and the inode of each unconnected socket with a port in a table.
func unconnectedSockets(table io.Reader, port uint16) iter.Seq2[string, string] {
	suffix := fmt.Sprintf(":%04X", port)
	return func(yield func(local, inode string) bool) {
		for sc := bufio.NewScanner(table); sc.Scan(); {
			// sl local_address rem_address st tx:rx tr:when retrnsmt uid timeout inode
			fields := strings.Fields(sc.Text())
			// A socket without a remote port is unconnected or listening.
			matches := len(fields) > 9 && strings.HasSuffix(fields[1], suffix) && strings.HasSuffix(fields[2], ":0000")
			if matches && !yield(fields[1], fields[9]) {
				return
			}
		}
	}
}

// procAddr formats an address as /proc/net does, such as "0100007F:0035": 32-bit words in host byte order,
// and the port.
func procAddr(a netip.Addr, port uint16) string {
	text := ""
	for b := a.AsSlice(); len(b) > 0; b = b[4:] {
		text += fmt.Sprintf("%08X", binary.NativeEndian.Uint32(b))
	}
	return fmt.Sprintf("%s:%04X", text, port)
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
