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
	// The version and Owned take five bytes, after which the reply ends unless an address is on hold.
	if len(b) < 5 || b[0] != version {
		return Occupancy{}, ErrMalformed
	}
	owned := binary.BigEndian.Uint32(b[1:])
	if len(b) == 5 {
		return Occupancy{Owned: owned}, nil
	}

	held, b, err := cutAddr(b[5:])
	if err != nil || !held.Is4() || len(b) != 4 {
		return Occupancy{}, ErrMalformed
	}
	return Occupancy{owned, held, time.Duration(binary.BigEndian.Uint32(b)) * time.Millisecond}, nil
}
