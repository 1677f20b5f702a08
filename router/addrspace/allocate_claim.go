package addrspace

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"time"

	"weft/api"
	"weft/host"
	"weft/internal/prefixes"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// Allocate claims or allocates one address for a container. isNew reports whether the container did not have it
// before. Allocate blocks while ownership of the range is unknown or no host has a free address, until ctx is done.
func (m *Manager) Allocate(
	ctx context.Context, key string, arg ipam.AddrArg,
) (al ipam.Allocation, isNew bool, err error) {
	if arg.Kind == ipam.ArgIP {
		return m.claimStaticIP(ctx, key, arg.Prefix)
	}
	return m.allocate(ctx, key, arg.Prefix)
}

// claimStaticIP assigns a static IP to the container that key identifies. The bool is false if the container had it
// already. If another host owns the address, claimStaticIP requests it from that host.
//
// It waits until the mesh's range is known. For an address in that range, it also waits until the range has its first
// owners and this host may allocate.
func (m *Manager) claimStaticIP(ctx context.Context, key string, addr netip.Prefix) (ipam.Allocation, bool, error) {
	if err := CheckAddress(addr); err != nil {
		return ipam.Allocation{}, false, err
	}

	// Unlike an allocation's default subnet, the prefix that a claim waits for never changes.
	awaited := func() netip.Prefix { return prefixes.Host(addr.Addr()) }
	var firstDeniedAt time.Time
	return m.awaitAddress(ctx, awaited, func() (ipam.Allocation, bool, error) {
		return m.claimOrRequest(ctx, key, addr, &firstDeniedAt)
	})
}

// claimOrRequest is one attempt of claimStaticIP, which makes another if ipam.IsRetryable accepts the error. The
// attempts share firstDeniedAt, the time at which a request first left the address with its owner.
func (m *Manager) claimOrRequest(
	ctx context.Context, key string, addr netip.Prefix, firstDeniedAt *time.Time,
) (ipam.Allocation, bool, error) {
	al, isNew, err := m.tryClaim(key, addr)
	askedOwner := otherOwner(err)
	if askedOwner.IsZero() {
		return al, isNew, err
	}

	// Claim it again even if the request fails, because the grant may arrive through the owner's oplog.
	requestErr := m.requestFromOwner(ctx, peer.ID(askedOwner), addr.Addr())
	al, isNew, err = m.tryClaim(key, addr)
	owner := otherOwner(err)

	switch {
	case owner.IsZero():
		return al, isNew, err
	case ctx.Err() != nil:
		pending := fmt.Errorf("%s has not granted %v", hostLabel(m.mesh.State(), owner), addr.Addr())
		return al, false, m.explainTimeout(context.Cause(ctx), prefixes.Host(addr.Addr()), pending)
	case owner != askedOwner: // the address has moved, so the next attempt asks its new owner
		return al, false, fmt.Errorf("request %v: %w", addr.Addr(), ipam.ErrNotReady)
	}

	// The owner still has it. A failed request is repeated for up to ownerTimeout.
	if firstDeniedAt.IsZero() {
		*firstDeniedAt = time.Now()
	}
	mayWait := time.Since(*firstDeniedAt) < meshTimeout(m.mesh, ownerTimeout)
	return al, false, m.notGrantedError(owner, addr, requestErr, mayWait)
}

// otherOwner returns the host whose ownership of an address has made tryClaim fail. It returns zero after a success,
// after any other failure, and if no host owns the address.
func otherOwner(claimErr error) (owner ipam.HostID) {
	if notOwned, ok := errors.AsType[*ipam.NotOwnedError](claimErr); ok {
		return notOwned.Owner
	}
	return owner
}

// requestFromOwner requests a single address from its owner. A nil error does not mean that it was granted.
func (m *Manager) requestFromOwner(ctx context.Context, owner peer.ID, addr netip.Addr) error {
	// The request may queue behind others. If it takes long, status shows it as waiting for an address.
	slow := time.AfterFunc(roundTimeout, func() { m.adjustWaiters(1, 0) })
	defer func() {
		if !slow.Stop() {
			m.adjustWaiters(-1, 0)
		}
	}()

	// sendInTurn skips an unreachable host without an error, so record whether the call was made.
	sent := false
	call := func(ctx context.Context, id peer.ID) (bool, error) {
		sent = true
		return m.requests.requestFrom(ctx, id, spaceRequest{prefixes.Host(addr), true})
	}
	_, _, err := m.requests.sendInTurn(ctx, owner, func() bool { return true }, call)
	if err == nil && !sent {
		return errOwnerUnreachable
	}
	return err
}

// errOwnerUnreachable means that the owner of an address was unreachable when the request had its turn.
var errOwnerUnreachable = errors.New("the owner is unreachable")

// errMoving is the reply to a request for a single address that this host has granted away, or has not accepted
// yet. That is common while the keepers take their reserves in a new subnet. The requester matches this text.
var errMoving = errors.New("the address is moving to another host")

// errOwnerNotReady is the reply to a request for a single address while this host cannot grant any yet, as right after
// its start. An empty reply would mean that the address is in use. The text includes errMoving.
var errOwnerNotReady = fmt.Errorf("%w, or its owner is not ready to release it", errMoving)

// ownerTimeout is how long a claim waits for the address's owner to answer. The owner may be restarting, and a
// host that has just joined learns the ring before it has connected to all peers.
const ownerTimeout = 10 * time.Second

// notGrantedError returns the error for a static IP that owner still has after this host has requested it. requestErr
// is the result of requestFromOwner. If the request has failed and mayWait is set, the error is a retryable one.
func (m *Manager) notGrantedError(owner ipam.HostID, addr netip.Prefix, requestErr error, mayWait bool) error {
	st := m.mesh.State()
	host, _ := st.Host(peer.ID(owner))
	msg := fmt.Sprintf("address %v belongs to %s", addr.Addr(), hostLabel(st, owner))
	tip := "let weft choose: net:" + addr.Masked().String()

	switch {
	case requestErr == nil: // the owner has answered, with no grant
		return api.Conflict("`weft containers` shows which container uses it; or "+tip,
			"%s, which did not release it: a container there uses it or used it within the last %v, "+
				"or the host has just started", msg, ipam.Hold)
	case ipam.IsRetryable(requestErr), errors.Is(requestErr, errResetting):
		// This host's own checks have failed, as when its state may be stale. The owner is not at fault.
		return requestErr
	case mayWait: // while there is time, the reason for the failure does not matter
		return fmt.Errorf("%s: %w", msg, ipam.ErrNotReady)
	case !errors.Is(requestErr, errOwnerUnreachable):
		return api.Unavailable("try again, or "+tip,
			"%s, and the request for it failed: %s", msg, api.Describe(requestErr))
	case host.Liveness == mesh.Alive:
		return api.Conflict("`weft status connections` shows the endpoints that were tried; or "+tip,
			"%s, which other hosts can reach but this host cannot", msg)
	}

	// The owner is down, so the operator may want to remove it.
	if ring, err := m.currentRing(); err == nil {
		tip += "; or " + ring.reclaimHint([]ipam.HostID{owner}, m.MayBeStale())
	}
	return api.Conflict(tip, "%s, which is unreachable", msg)
}

// tryClaim makes one attempt to give a static IP to the container that key identifies. The bool is false if the
// container had it already. Permanent errors get an HTTP status, and a hint if there is one. Errors that the caller can
// overcome, by waiting or by asking the address's owner, are returned as they are.
func (m *Manager) tryClaim(key string, addr netip.Prefix) (ipam.Allocation, bool, error) {
	m.mu.Lock()
	_, err := m.allocatorLocked()
	m.mu.Unlock()
	// Without an allocator, as while the mesh's range is unknown, the caller must wait. Report that first.
	if err != nil {
		return ipam.Allocation{}, false, err
	}

	// Refuse an address in one of the host's own networks, such as its LAN. This queries the kernel, so mu is not held,
	// and the allocator must be fetched again afterwards.
	if err := m.opts.Overlaps(addr); err != nil {
		return ipam.Allocation{}, false, err
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	alloc, err := m.allocatorLocked()
	if err != nil {
		return ipam.Allocation{}, false, err
	}

	al, isNew, err := alloc.Claim(key, addr)
	var inUse *ipam.InUseError
	var notOwned *ipam.NotOwnedError
	switch {
	case errors.As(err, &inUse):
		return al, false, &api.Error{
			Err:        err,
			HTTPStatus: http.StatusConflict,
			HintText:   "`weft containers` shows which container uses each address",
		}
	case errors.As(err, &notOwned) && notOwned.Owner == m.self():
		// This host has taken the address over from a dead host, but may not use it yet.
		return al, false, api.Conflict(
			"`weft status ipam` shows what the takeover is waiting for; or let weft choose: net:"+
				addr.Masked().String(),
			"address %v belongs to this host but is not usable yet: "+
				"its previous owner may not know of the takeover", notOwned.Addr)
	case errors.As(err, &notOwned) && !notOwned.Owner.IsZero():
		// The caller requests the address from its owner.
		return al, false, err
	case err != nil && !ipam.IsRetryable(err): // any other permanent error
		return al, false, &api.Error{Err: err, HTTPStatus: http.StatusBadRequest}
	}
	return al, isNew, err
}

// CheckAddress returns an error unless p is an IPv4 unicast address that can be assigned to a container.
func CheckAddress(p netip.Prefix) error {
	if p.Addr().Is6() {
		return api.BadRequest("give an IPv4 address: a dual-stack container's IPv6 address follows from it",
			"%v cannot be assigned to a container: it must be an IPv4 unicast address with a prefix length", p)
	}
	if host.CheckAddr(p) != nil || p.Addr().As4()[0] == 0 {
		return api.BadRequest("for example 10.32.0.9/12",
			"%v cannot be assigned to a container: it must be an IPv4 unicast address with a prefix length", p)
	}
	return nil
}
