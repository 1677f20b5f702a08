package ipam

// This file keeps what earlier releases exported and the router no longer uses.

// SetRing is [Allocator.SetSpace] for a host that may use all that the ring shows as its own.
func (al *Allocator) SetRing(r *Ring) { al.SetSpace(r, r.Owned(al.self)) }
