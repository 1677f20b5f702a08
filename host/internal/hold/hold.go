// Package hold writes the nftables rules that make clients wait while the router restarts. [DNS] and [Ports] drop the
// errors with which the kernel refuses clients of the host's closed listeners. [Redirect] sends a container's DNS
// queries to the router, and does the same for them.
//
// Each set of rules depends on a [Lease], which a timer renews, so it stops applying at most 14 s after the process
// exits. The rules are in tables of their own, `ip weft-resolver` and `inet weft-ports`, and admit no traffic. Methods
// are safe for concurrent use, and take no lock of package host.
package hold

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"

	"weft/host/internal/nft"
)

// hold keeps a lease in the host's own network namespace for a list of listeners. While the lease lasts, clients of a
// closed listener get no error, so they retry until the next router answers.
type hold[Listener comparable] struct {
	mu        sync.Mutex // guards the fields below
	listeners []Listener
	lease     *Lease
}

// replaceLease starts lease, which has the rules for the given listeners, in place of the current one. It does nothing
// if the listeners have not changed. Without listeners, it deletes the current rules and starts nothing. It provides
// the socket and the timeout of the new lease.
func (h *hold[Listener]) replaceLease(listeners []Listener, lease *Lease) (err error) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if slices.Equal(listeners, h.listeners) {
		return nil
	}

	// If a new lease follows, the old rules stay until it replaces them, so that there is no gap.
	if err := h.endLocked(len(listeners) > 0); err != nil || len(listeners) == 0 {
		return err
	}

	// The lease renews itself by sending datagrams to this socket.
	lease.timeout = Timeout
	if lease.renewalSocket, err = net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)}); err == nil {
		if err = lease.start(); err != nil {
			lease.renewalSocket.Close()
		}
	}
	if err != nil {
		return fmt.Errorf("install the %s for restarts: %w", lease.description, err)
	}

	h.listeners, h.lease = listeners, lease
	return nil
}

// Suspend renews the lease for the last time.
func (h *hold[Listener]) Suspend() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.endLocked(true)
}

// removeRules deletes the rules of a scope, even if a previous router wrote them.
func (h *hold[Listener]) removeRules(scope leaseScope) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.lease == nil {
		return scope.deleteTable(nft.NewConn())
	}
	return h.endLocked(false)
}

func (h *hold[Listener]) endLocked(keepRules bool) error {
	l := h.lease
	if l == nil {
		return nil
	}
	h.listeners, h.lease = nil, nil
	return errors.Join(l.End(keepRules), l.renewalSocket.Close())
}
