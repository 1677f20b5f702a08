package mesh

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
)

// resolve returns up to eight addresses of a target.
func resolve(ctx context.Context, by SocketFactory, addr string) ([]netip.AddrPort, error) {
	host, p, _ := net.SplitHostPort(addr) // parseTarget has checked it
	port, _ := strconv.ParseUint(p, 10, 16)

	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	addrs, err := by.Resolve(ctx, host)
	// The resolver's own message repeats the name and adds the DNS server's address.
	if e, ok := errors.AsType[*net.DNSError](err); ok {
		return nil, &nameError{e}
	}
	if err != nil {
		return nil, fmt.Errorf("resolve %s: %w", host, err)
	}

	var out []netip.AddrPort
	for _, a := range addrs[:min(len(addrs), 8)] {
		out = append(out, netip.AddrPortFrom(a.Unmap(), uint16(port)))
	}
	return out, nil
}

// nameError reports that a target's hostname does not resolve.
type nameError struct{ *net.DNSError }

func (e *nameError) Error() string { return "cannot resolve the name: " + e.Err }
func (e *nameError) Unwrap() error { return e.DNSError }
