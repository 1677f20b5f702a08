package dns

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"syscall"
)

// ListenError reports an address that could not be bound.
type ListenError struct {
	Addr    netip.AddrPort
	Network string // udp or tcp
	Holder  string // the process using it, as "NAME (pid N)"; may be empty
	Err     error
}

func newListenError(a netip.AddrPort, network string, err error) *ListenError {
	e := &ListenError{Addr: a, Network: network, Err: err}
	// Unwrap the net package's error, which repeats the address.
	if sys, ok := errors.AsType[*os.SyscallError](err); ok {
		e.Err = sys.Err
	}
	if errors.Is(err, syscall.EADDRINUSE) {
		e.Holder = PortOwner(network, a)
	}
	return e
}

func (e *ListenError) Error() string {
	if e.Holder != "" {
		return fmt.Sprintf("listen for DNS on %s %v: taken by %s: %v", e.Network, e.Addr, e.Holder, e.Err)
	}
	return fmt.Sprintf("listen for DNS on %s %v: %v", e.Network, e.Addr, e.Err)
}

func (e *ListenError) Unwrap() error { return e.Err }

// Hint returns advice on fixing the error, or "".
func (e *ListenError) Hint() string {
	switch {
	case errors.Is(e.Err, syscall.EADDRINUSE):
		who := "the process that listens there"
		if e.Holder != "" {
			who = e.Holder
		}
		return fmt.Sprintf("stop %s or configure it not to listen on %v, "+
			"or change --port-53, --dns-listen-address or --no-dns with `weft set`", who, e.Addr)
	case errors.Is(e.Err, syscall.EADDRNOTAVAIL):
		return fmt.Sprintf("no interface on this host has the address %v; check with: ip -brief address", e.Addr.Addr())
	case errors.Is(e.Err, syscall.EACCES):
		return fmt.Sprintf("port %d requires root or CAP_NET_BIND_SERVICE", e.Addr.Port())
	}
	return ""
}
