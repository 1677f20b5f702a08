// Package listeners lists the sockets on which a workload accepts connections, for `weft doctor`. It has no state.
package listeners

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"io"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"weft/host"
)

// maxSocketTable limits how much of a socket table is read. The kernel lists listeners first.
const maxSocketTable = 1 << 20

// dockerResolver is the address of Docker's embedded DNS server in a container.
var dockerResolver = netip.MustParseAddr("127.0.0.11")

// TCP returns the listening TCP sockets of a network namespace, sorted by port. It omits Docker's DNS server.
func TCP(netNS string) (all []netip.AddrPort, err error) {
	err = host.RunInside(netNS, func() error {
		for _, table := range []string{"tcp", "tcp6"} {
			// Only this thread is in the namespace, so /proc/self would show the host's sockets.
			f, err := os.Open("/proc/thread-self/net/" + table)
			// A kernel without IPv6 has no tcp6 table.
			if err != nil {
				continue
			}
			all = append(all, parseListening(io.LimitReader(f, maxSocketTable))...)
			f.Close()
		}
		return nil
	})

	all = slices.DeleteFunc(all, func(at netip.AddrPort) bool { return at.Addr() == dockerResolver })
	slices.SortFunc(all, func(a, b netip.AddrPort) int { return cmp.Or(cmp.Compare(a.Port(), b.Port()), a.Compare(b)) })
	return slices.Compact(all), err
}

// parseListening parses the listening sockets in a /proc/net table (proc_net_tcp.rst). Addresses are 32-bit words in
// host byte order, in hex.
func parseListening(table io.Reader) (out []netip.AddrPort) {
	for sc := bufio.NewScanner(table); sc.Scan(); {
		fields := strings.Fields(sc.Text())
		// The state 0A is TCP_LISTEN.
		if len(fields) < 4 || fields[3] != "0A" {
			continue
		}

		// The local address reads like 0100007F:0035. It has one word for IPv4, and four for IPv6.
		hex, port, _ := strings.Cut(fields[1], ":")
		p, err := strconv.ParseUint(port, 16, 16)
		isAddress := len(hex) == 8 || len(hex) == 32
		if err != nil || !isAddress {
			continue
		}

		var addrBytes []byte
		for ; hex != "" && err == nil; hex = hex[8:] {
			var word uint64
			word, err = strconv.ParseUint(hex[:8], 16, 32)
			addrBytes = binary.NativeEndian.AppendUint32(addrBytes, uint32(word))
		}
		if a, ok := netip.AddrFromSlice(addrBytes); ok && err == nil {
			out = append(out, netip.AddrPortFrom(a.Unmap(), uint16(p)))
		}
	}
	return out
}
