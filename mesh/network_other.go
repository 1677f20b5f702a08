//go:build !linux

package mesh

import (
	"net"
	"net/netip"
	"syscall"
	"time"
)

func controlSocket(netip.Addr) func(network, address string, c syscall.RawConn) error { return nil }

func kernelRTT(*net.TCPConn) time.Duration { return 0 }
