package dns

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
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
		if who := processOf(inode); who != "" {
			return who
		}
	}
	return ""
}

// findSocket returns the inode of the first unconnected socket that is bound to a or to the wildcard address
// in a /proc/net table (proc_net_tcp.rst), or "".
func findSocket(table io.Reader, a netip.AddrPort) string {
	var taken []string
	for _, addr := range []netip.Addr{a.Addr(), netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		taken = append(taken, procAddr(addr, a.Port()))
	}
	for sc := bufio.NewScanner(table); sc.Scan(); {
		// sl local_address rem_address st tx:rx tr:when retrnsmt uid timeout inode
		f := strings.Fields(sc.Text())
		if len(f) > 9 && slices.Contains(taken, f[1]) && strings.HasSuffix(f[2], ":0000") {
			return f[9]
		}
	}
	return ""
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

func processOf(inode string) string {
	fds, _ := filepath.Glob("/proc/[0-9]*/fd/*")
	for _, fd := range fds {
		if to, err := os.Readlink(fd); err != nil || to != "socket:["+inode+"]" {
			continue
		}
		pid := strings.Split(fd, "/")[2]
		name, err := os.ReadFile("/proc/" + pid + "/comm")
		if err != nil {
			return "pid " + pid
		}
		return fmt.Sprintf("%s (pid %s)", strings.TrimSpace(string(name)), pid)
	}
	return ""
}
