// Package procnet parses the kernel's tables of TCP and UDP sockets, such as /proc/net/tcp6 (proc_net_tcp.rst), and
// finds the owner of a loopback connection. It has no state.
package procnet

import (
	"bufio"
	"encoding/binary"
	"encoding/hex"
	"io"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// Socket is a listening TCP socket, or an unconnected UDP socket.
type Socket struct {
	Local netip.AddrPort // a dual-stack socket may have an IPv4-mapped address
	Inode string
}

// Listening returns the sockets of a table that have no remote port, in its order. It skips malformed lines.
func Listening(table io.Reader) (sockets []Socket) {
	for lines := bufio.NewScanner(table); lines.Scan(); {
		// sl local_address rem_address st tx:rx tr:when retrnsmt uid timeout inode
		fields := strings.Fields(lines.Text())
		if len(fields) < 10 || !strings.HasSuffix(fields[2], ":0000") {
			continue
		}
		if local := parseAddress(fields[1]); local.IsValid() {
			sockets = append(sockets, Socket{local, fields[9]})
		}
	}
	return sockets
}

// ownerInTable is [FindOwner] for one table.
func ownerInTable(table io.Reader, local, remote netip.AddrPort) (uid, inode string) {
	// A dual-stack socket has IPv4-mapped addresses.
	matches := func(field string, want netip.AddrPort) bool {
		got := parseAddress(field)
		return got.Addr().Unmap() == want.Addr() && got.Port() == want.Port()
	}
	for lines := bufio.NewScanner(table); lines.Scan(); {
		fields := strings.Fields(lines.Text())
		if len(fields) >= 10 && fields[9] != "0" && matches(fields[1], local) && matches(fields[2], remote) {
			return fields[7], fields[9]
		}
	}
	return "", ""
}

// parseAddress parses an address such as 0100007F:0035, which has 32-bit words in host byte order, and then the port.
// The result is invalid if the text is malformed.
func parseAddress(text string) netip.AddrPort {
	addrText, portText, _ := strings.Cut(text, ":")
	words, addrErr := hex.DecodeString(addrText)
	port, portErr := strconv.ParseUint(portText, 16, 16)
	if addrErr != nil || portErr != nil || len(words)%4 != 0 {
		return netip.AddrPort{}
	}

	for word := range slices.Chunk(words, 4) {
		binary.NativeEndian.PutUint32(word, binary.BigEndian.Uint32(word))
	}
	addr, _ := netip.AddrFromSlice(words)
	return netip.AddrPortFrom(addr, uint16(port))
}
