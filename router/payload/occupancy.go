package payload

import (
	"encoding/binary"
	"net/netip"
	"time"
)

// Occupancy is the reply of a host that has no free address in a subnet. It holds the version and Owned, followed by
// Held and the milliseconds of For if an address is on hold.
type Occupancy struct {
	Owned uint32        // how many addresses of the subnet are the host's
	Held  netip.Addr    // the released address whose hold ends first; invalid if there is none
	For   time.Duration // the rest of that hold
}

// Encode returns the reply.
func (o Occupancy) Encode() []byte {
	b := binary.BigEndian.AppendUint32([]byte{version}, o.Owned)
	if !o.Held.IsValid() {
		return b
	}
	return binary.BigEndian.AppendUint32(appendAddr(b, o.Held), uint32(max(o.For, 0).Milliseconds()))
}

// ParseOccupancy is the inverse of [Occupancy.Encode].
func ParseOccupancy(b []byte) (Occupancy, error) {
	in := newReader(b)
	in.Version(version)
	o := Occupancy{Owned: in.U32()}

	// The reply ends here, unless an address is on hold.
	if len(in.Rest) > 0 {
		o.Held = in.readAddr()
		o.For = time.Duration(in.U32()) * time.Millisecond
	}

	if in.End() != nil || o.Held.Is6() {
		return Occupancy{}, ErrMalformed
	}
	return o, nil
}
