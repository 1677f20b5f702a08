package dns

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// growBuffers enlarges the socket buffers, beyond the system limit if the process is privileged.
func growBuffers(conn *net.UDPConn) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return
	}

	// The FORCE options need CAP_NET_ADMIN. The ordinary ones are capped at net.core.rmem_max and wmem_max.
	_ = raw.Control(func(fd uintptr) {
		for _, option := range [][2]int{{unix.SO_RCVBUFFORCE, unix.SO_RCVBUF}, {unix.SO_SNDBUFFORCE, unix.SO_SNDBUF}} {
			if unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, option[0], socketBufferSize) != nil {
				_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, option[1], socketBufferSize)
			}
		}
	})
}

// steerBySource makes the kernel choose among the sockets of an address by the packet's source address alone: its last
// 32 bits modulo socketsPerAddress. See SO_ATTACH_REUSEPORT_CBPF in socket(7).
func steerBySource(c syscall.RawConn, ipv6 bool) {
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
	_ = c.Control(func(fd uintptr) {
		prog := unix.SockFprog{Len: uint16(len(program)), Filter: &program[0]}
		_ = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_REUSEPORT_CBPF, &prog)
	})
}

// reusePort sets SO_REUSEPORT.
func reusePort(c syscall.RawConn) (err error) {
	ctl := c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) })
	if ctl != nil {
		return ctl
	}
	return err
}
