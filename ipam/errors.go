package ipam

import (
	"errors"
	"fmt"
	"net/netip"
)

var (
	// ErrNoSpace means that this host owns no free address in the subnet. Request space from a peer (see
	// Ring.Donors), set the new ring, and retry.
	ErrNoSpace = errors.New("no free address in this host's part of the range")

	// ErrNotReady means that this host knows of no owners of the range yet. Retry when the ring is seeded.
	ErrNotReady = errors.New("the address range has not been divided between hosts yet")

	// ErrMayBeStale means that this host's state may be stale. It makes no new allocations until a peer confirms the
	// state.
	ErrMayBeStale = errors.New("this host's state may be stale")

	errNoContainer = errors.New("no container")
	errNoRange     = errors.New("this mesh has no address range; addresses can only be claimed, as in ip:10.32.0.5/12")
)

// IsRetryable reports whether err means that no address is available yet, so that the caller should retry.
func IsRetryable(err error) bool {
	return errors.Is(err, ErrNoSpace) || errors.Is(err, ErrNotReady) || errors.Is(err, ErrMayBeStale)
}

// NotOwnedError means that an address in the range cannot be claimed because this host does not own it.
type NotOwnedError struct {
	Addr  netip.Addr
	Owner HostID // zero if the address has no owner
}

func (e *NotOwnedError) Error() string {
	if e.Owner.IsZero() {
		return fmt.Sprintf("address %v belongs to no host yet", e.Addr)
	}
	return fmt.Sprintf("address %v belongs to host %v", e.Addr, e.Owner)
}

// InUseError means that another container has the address.
type InUseError struct {
	Addr netip.Addr
	By   string // the container
}

func (e *InUseError) Error() string {
	return fmt.Sprintf("address %v is in use by container %s", e.Addr, e.By)
}

// RangeError means that addresses cannot be allocated in a subnet because it is outside the range.
type RangeError struct{ Subnet, Range netip.Prefix }

func (e *RangeError) Error() string {
	return fmt.Sprintf("subnet %v is not within the range %v; "+
		"an address outside the range can only be claimed, as in ip:%v", e.Subnet, e.Range, exampleAddr(e.Subnet))
}

// exampleAddr returns an address of a subnet with the subnet's length, for error texts.
func exampleAddr(subnet netip.Prefix) netip.Prefix {
	a := subnet.Masked().Addr()
	if isReservedAddr(a, subnet) {
		a = a.Next()
	}
	return netip.PrefixFrom(a, subnet.Bits())
}
