package explain

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"weft/host"
	"weft/host/netns"
	"weft/router/access"
)

const (
	probeSeconds = 5 // covers two retransmissions of a SYN
	probeHint    = "see docs/troubleshooting.md#probes-are-not-answered"
	exposedKey   = "weft:expose"
)

var (
	errUntested = errors.New("the source has stopped, or cannot be entered")
	errDiverted = errors.New("the source's host does not route that address to " + host.ExposedLink)
	errSilent   = fmt.Errorf("no answer within %ds", probeSeconds)
	errRefused  = errors.New("nothing listens there, or a firewall rejects it")
)

// probe is a test packet from a local address. It is sent in a workload's name, so only a request on the router's
// socket may cause one, and never an RPC, the status or the metrics.
type probe struct {
	source   *access.Target // the workload that has the address from
	from, to netip.Addr
	port     uint16 // of TCP; 0 means a ping
}

// sendProbe returns nil if the probe is answered, and errUntested if it could not be attempted.
func sendProbe(ctx context.Context, p probe) error {
	err := errUntested
	if p.source.Key == exposedKey {
		// The host's programs run in the router's namespace. Nothing may be sent into a VPN that has taken the route.
		if link, _ := host.RouteTo(p.to); link != host.ExposedLink {
			return errDiverted
		}
		err = p.sendFrom(ctx, nil)
	} else {
		// The probe binds the address, because rules may deny the source's other addresses.
		_ = netns.RunInside(p.source.NetNS, func() error { // if it fails, the source is untested
			err = p.sendFrom(ctx, p.from.AsSlice())
			return nil
		})
	}

	// A sandbox such as gVisor removes the address from the namespace, so the kernel cannot send from it.
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		return errUntested
	}

	// The caller names the addresses, so the error is reduced to its errno, without the addresses that package net
	// adds.
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return errno
	}
	return err
}

// sendFrom sends the probe in the calling thread's namespace. local may be nil.
func (p probe) sendFrom(ctx context.Context, local net.IP) error {
	if p.port == 0 {
		return ping(ctx, local, p.to)
	}
	return probeTCP(ctx, local, netip.AddrPortFrom(p.to, p.port))
}

// probeTCP begins a TCP handshake, and resets the connection once the target has answered. The application must not see
// a connection, because servers such as MySQL block a client that keeps connecting without logging in.
func probeTCP(ctx context.Context, local net.IP, to netip.AddrPort) error {
	dialer := net.Dialer{
		Timeout:   probeSeconds * time.Second,
		LocalAddr: &net.TCPAddr{IP: local},
		Control:   withholdACK,
	}
	conn, err := dialer.DialContext(ctx, "tcp4", to.String())
	switch {
	case err == nil:
		return conn.Close()
	case errors.Is(err, syscall.ECONNREFUSED):
		return errRefused
	case os.IsTimeout(err):
		return errSilent
	}
	return err
}

// withholdACK delays the last ACK of a socket's handshake by 200 ms, and makes Close send a reset instead. If the
// router stalls for longer than that, the server sees one empty connection.
func withholdACK(_, _ string, conn syscall.RawConn) error {
	var deferErr, lingerErr error
	err := conn.Control(func(fd uintptr) {
		deferErr = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_DEFER_ACCEPT, 1)
		lingerErr = syscall.SetsockoptLinger(int(fd), syscall.SOL_SOCKET, syscall.SO_LINGER, &syscall.Linger{Onoff: 1})
	})
	return errors.Join(err, deferErr, lingerErr)
}

// The ICMP types of RFC 792.
const echoReply, echoRequest = 0, 8

// ping sends an echo request each second until one is answered.
func ping(ctx context.Context, local net.IP, to netip.Addr) error {
	conn, err := net.DialIP("ip4:1", &net.IPAddr{IP: local}, &net.IPAddr{IP: to.AsSlice()})
	// The router may lack CAP_NET_RAW.
	if errors.Is(err, syscall.EPERM) {
		return errUntested
	}
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	// The fields are the type, code, checksum, identifier and sequence number. The sequence number is the complement of
	// the identifier, which makes the checksum constant.
	high, low := byte(rand.Uint32()), byte(rand.Uint32())
	request := []byte{echoRequest, 0, 0xf7, 0xff, high, low, ^high, ^low}

	for range probeSeconds {
		if _, err := conn.Write(request); err != nil {
			return err
		}
		if err := awaitEcho(conn, request); !os.IsTimeout(err) {
			return err
		}
	}
	return errSilent
}

// awaitEcho waits a second for the reply to a request. A raw socket also receives the target's other ICMP messages.
func awaitEcho(conn *net.IPConn, request []byte) error {
	if err := conn.SetReadDeadline(time.Now().Add(time.Second)); err != nil {
		return err
	}

	reply := make([]byte, 128)
	for {
		n, _, err := conn.ReadFrom(reply)
		if err != nil {
			return err
		}

		// The bytes from offset 4 are the identifier and the sequence number.
		if n == len(request) && reply[0] == echoReply && bytes.Equal(reply[4:n], request[4:]) {
			return nil
		}
	}
}
