package ipam

import (
	"bytes"
	"encoding/base32"
)

// HostID is the peer ID of a host that owns address space. The zero HostID means no host.
type HostID [10]byte

var ownerText = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// String returns the 16-character text form of the peer ID.
func (id HostID) String() string { return ownerText.EncodeToString(id[:]) }

// IsZero reports whether o is the zero HostID.
func (id HostID) IsZero() bool { return id == HostID{} }

// Compare orders owners by their bytes, as peer IDs are ordered everywhere.
func (id HostID) Compare(other HostID) int { return bytes.Compare(id[:], other[:]) }
