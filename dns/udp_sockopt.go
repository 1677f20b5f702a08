package dns

import (
	"net"

	"golang.org/x/sys/unix"

	"weft/internal/sockfd"
)

// steerBySource makes the kernel choose among the sockets of an address by the packet's source address alone: its last
// 32 bits modulo socketsPerAddress. See SO_ATTACH_REUSEPORT_CBPF in socket(7).
func steerBySource(conn *net.UDPConn, ipv6 bool) {
	const networkHeader = 1<<32 - 0x100000 // SKF_NET_OFF of linux/filter.h
	// The source address is at byte 12 of an IPv4 header. In IPv6 it is at byte 8, and its last word 12 bytes further.
	sourceOffset := uint32(networkHeader + 12)
	if ipv6 {
		sourceOffset = networkHeader + 8 + 12
	}

	program := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: sourceOffset},
		{Code: unix.BPF_ALU | unix.BPF_MOD | unix.BPF_K, K: socketsPerAddress},
		{Code: unix.BPF_RET | unix.BPF_A},
	}

	// If this fails, the kernel spreads the packets by its own hash, and the server still works.
	_ = sockfd.Do(conn, func(fd int) error {
		prog := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
		return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_REUSEPORT_CBPF, &prog)
	})
}
