package ipam

import (
	"bytes"
	"encoding/base32"
)

// HostID is the peer ID of a host that owns address space. The zero HostID means no host.
type HostID [10]byte

var ownerText = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// String returns the 16-character text form of the peer ID.
func (o HostID) String() string { return ownerText.EncodeToString(o[:]) }

// IsZero reports whether o is the zero HostID.
func (o HostID) IsZero() bool { return o == HostID{} }

// Compare orders owners by their bytes, as peer IDs are ordered everywhere.
func (o HostID) Compare(other HostID) int { return bytes.Compare(o[:], other[:]) }
