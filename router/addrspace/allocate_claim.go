package addrspace

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"time"

	"weft/api"
	"weft/internal/prefixes"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// Allocate claims or allocates one address for a container. isNew reports whether the container did not have it
// before. Allocate blocks while ownership of the range is unknown or no host has a free address, until ctx is done.
func (sp *Manager) Allocate(
	ctx context.Context, key string, arg ipam.AddrArg,
) (al ipam.Allocation, isNew bool, err error) {
	if arg.Kind == ipam.ArgIP {
		return sp.claimStaticIP(ctx, key, arg.Prefix)
	}
	return sp.allocate(ctx, key, arg.Prefix)
}

// claimStaticIP assigns a static IP to the container that key identifies. The bool is false if the container had it
// already. If another host owns the address, claimStaticIP requests it from that host.
//
// It waits until the mesh's range is known. For an address in that range, it also waits until the range has its first
// owners and this host may allocate.
func (sp *Manager) claimStaticIP(ctx context.Context, key string, addr netip.Prefix) (ipam.Allocation, bool, error) {
	if err := sp.opts.Check(addr); err != nil {
		return ipam.Allocation{}, false, err
	}

	var firstAskedAt time.Time // when the owner was first asked
	addrOnly := func() netip.Prefix { return prefixes.Host(addr.Addr()) }
	return sp.awaitAddress(ctx, addrOnly, func() (ipam.Allocation, bool, error) {
		// Try locally first. Only an address that another host owns needs a request. A zero Owner means that no host
		// owns it, so there is none to ask.
		al, isNew, err := sp.tryClaim(key, addr)
		var notOwned *ipam.NotOwnedError
		if !errors.As(err, &notOwned) || notOwned.Owner.IsZero() {
			return al, isNew, err
		}

		askedOwner := notOwned.Owner
		requestErr := sp.requestFromOwner(ctx, peer.ID(askedOwner), addr.Addr())

		// Try again even if the request has failed, because the grant may have arrived through the owner's oplog. This
		// also updates notOwned to the current owner.
		if al, isNew, err = sp.tryClaim(key, addr); !errors.As(err, &notOwned) || notOwned.Owner.IsZero() {
			return al, isNew, err
		}

		// The address still belongs to another host. An error that wraps ipam.ErrNotReady makes awaitAddress try again.
		switch {
		case ctx.Err() != nil:
			pending := fmt.Errorf("%s has not granted %v", hostLabel(sp.mesh.State(), notOwned.Owner), addr.Addr())
			err = sp.explainTimeout(context.Cause(ctx), addrOnly(), pending)
		case notOwned.Owner != askedOwner: // the address has moved, so ask its new owner
			err = fmt.Errorf("request %v: %w", addr.Addr(), ipam.ErrNotReady)
		default:
			if firstAskedAt.IsZero() {
				firstAskedAt = time.Now()
			}
			mayWait := time.Since(firstAskedAt) < meshTimeout(sp.mesh, ownerTimeout)
			err = sp.explainNotGranted(notOwned, addr, requestErr, mayWait)
		}
		return ipam.Allocation{}, false, err
	})
}

// requestFromOwner requests a single address from its owner. A nil error does not mean that it was granted.
func (sp *Manager) requestFromOwner(ctx context.Context, owner peer.ID, addr netip.Addr) error {
	// The request may queue behind others. If it takes long, status shows it as waiting for an address.
	slow := time.AfterFunc(roundTimeout, func() { sp.adjustWaiters(1, 0) })
	defer func() {
		if !slow.Stop() {
			sp.adjustWaiters(-1, 0)
		}
	}()

	// sendInTurn skips an unreachable host without an error, so record whether the call was made.
	sent := false
	call := func(ctx context.Context, id peer.ID) (bool, error) {
		sent = true
		return sp.requests.requestFrom(ctx, id, spaceRequest{prefixes.Host(addr), true})
	}
	_, _, err := sp.requests.sendInTurn(ctx, owner, func() bool { return true }, call)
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

// explainNotGranted returns the error for a static IP that another host still owns after this host has requested it.
// requestErr is nil if the owner has answered. After a failed request, mayWait selects an error that makes the claim
// try again.
func (sp *Manager) explainNotGranted(
	notOwned *ipam.NotOwnedError, addr netip.Prefix, requestErr error, mayWait bool,
) error {
	// These errors come from this host's own checks, as when its state may be stale. The owner is not at fault.
	if requestErr != nil && (ipam.IsRetryable(requestErr) || errors.Is(requestErr, errResetting)) {
		return requestErr
	}

	owner, _ := sp.mesh.State().Host(peer.ID(notOwned.Owner))
	reachable := !errors.Is(requestErr, errOwnerUnreachable)
	msg := fmt.Sprintf("address %v belongs to %s", notOwned.Addr, hostLabel(sp.mesh.State(), notOwned.Owner))
	tip := "let weft choose: net:" + addr.Masked().String()
	switch {
	// Each case is a failed request. While there is time, the reason does not matter.
	case requestErr != nil && mayWait:
		return fmt.Errorf("%s: %w", msg, ipam.ErrNotReady)
	case requestErr != nil && reachable:
		return api.Unavailable("try again, or "+tip,
			"%s, and the request for it failed: %s", msg, api.Describe(requestErr))
	case !reachable && owner.Liveness == mesh.Alive:
		return api.Conflict("`weft status connections` shows the endpoints that were tried; or "+tip,
			"%s, which other hosts can reach but this host cannot", msg)
	case !reachable:
		if ring, err := sp.currentRing(); err == nil {
			tip += "; or " + ring.reclaimHint([]ipam.HostID{notOwned.Owner}, sp.MayBeStale())
		}
		return api.Conflict(tip, "%s, which is unreachable", msg)
	}

	// The owner has answered, but with no grant.
	return api.Conflict("`weft containers` shows which container uses it; or "+tip,
		"%s, which did not release it: a container there uses it or used it within the last %v, "+
			"or the host has just started", msg, ipam.Hold)
}

// tryClaim makes one attempt to give a static IP to the container that key identifies. The bool is false if the
// container had it already. Permanent errors get an HTTP status, and a hint if there is one. Errors that the caller can
// overcome, by waiting or by asking the address's owner, are returned as they are.
func (sp *Manager) tryClaim(key string, addr netip.Prefix) (ipam.Allocation, bool, error) {
	sp.mu.Lock()
	_, err := sp.allocatorLocked()
	sp.mu.Unlock()
	// Without an allocator, as while the mesh's range is unknown, the caller must wait. Report that first.
	if err != nil {
		return ipam.Allocation{}, false, err
	}

	// Refuse an address in one of the host's own networks, such as its LAN. This queries the kernel, so mu is not held,
	// and the allocator must be fetched again afterwards.
	if err := sp.opts.Overlaps(addr); err != nil {
		return ipam.Allocation{}, false, err
	}

	sp.mu.Lock()
	defer sp.mu.Unlock()

	alloc, err := sp.allocatorLocked()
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
	case errors.As(err, &notOwned) && notOwned.Owner == sp.self():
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
