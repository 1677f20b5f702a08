package mesh

import (
	"encoding/binary"
	"fmt"
	"net/netip"

	"weft/mesh/wire"
	"weft/peer"
)

// Genesis identifies a mesh by its bootstrap host, a nonce and its address range. Hosts with the same secret
// but different Genesis values refuse each other. The zero value means not yet known, as on a joining host.
//
// Do not add a field, even for a setting that all hosts must share. Every hello carries the Genesis, and released
// hosts refuse one that is longer or has another version, which is why AllowsCheckpoints hides in the Nonce. Use a bit
// of [Features], and a record extension or an oplog entry: see "Add a setting that all hosts share" in ARCHITECTURE.md.
type Genesis struct {
	Creator peer.ID
	Nonce   uint64       // random, since one host may create several meshes; see CheckpointNonce
	Range   netip.Prefix // zero: the mesh assigns no addresses
	Subnet  netip.Prefix // the default subnet, which lies within Range or contains it
}

const genesisVersion = 1

// lastingMark is the high half of the Nonce of a lasting mesh. It is in the Nonce because every release stores and
// forwards that unchanged. Releases up to 0.10.0 choose all 64 bits at random.
const lastingMark = 0x6c617374 // "last"

// CheckpointNonce returns the Nonce for a new mesh that is lasting.
func CheckpointNonce(random uint32) uint64 { return lastingMark<<32 | uint64(random) }

// AllowsCheckpoints reports whether the mesh may use IPAM checkpoints, with which it outlives all its hosts.
func (g Genesis) AllowsCheckpoints() bool { return g.Nonce>>32 == lastingMark }

// IsZero reports whether the Genesis is not yet known.
func (g Genesis) IsZero() bool { return g == Genesis{} }

// Equal reports whether f and o identify the same mesh.
func (g Genesis) Equal(o Genesis) bool { return g == o }

// String returns "creator/nonce", 16 characters each, or "unknown".
func (g Genesis) String() string {
	if g.IsZero() {
		return "unknown"
	}
	return fmt.Sprintf("%v/%016x", g.Creator, g.Nonce)
}

// MarshalBinary encodes f as version u8 = 1 | creator 10 | nonce 8 | range | subnet. A prefix is family u8 (4
// or 6, or 0 with nothing following) | address | length u8. The zero value encodes as no bytes.
func (g Genesis) MarshalBinary() ([]byte, error) {
	if g.IsZero() {
		return nil, nil
	}
	if err := g.check(); err != nil {
		return nil, fmt.Errorf("encode founding: %w", err)
	}

	b := append([]byte{genesisVersion}, g.Creator[:]...)
	b = binary.BigEndian.AppendUint64(b, g.Nonce)
	return wire.AppendPrefix(wire.AppendPrefix(b, g.Range), g.Subnet), nil
}

// ParseGenesis decodes the output of MarshalBinary.
func ParseGenesis(b []byte) (Genesis, error) {
	// A host that is in no mesh yet sends no bytes.
	if len(b) == 0 {
		return Genesis{}, nil
	}

	r := wire.Reader{Rest: b}
	r.Version(genesisVersion)
	f := Genesis{Creator: peer.ID(r.Take(len(peer.ID{}))), Nonce: r.U64(), Range: r.Prefix(), Subnet: r.Prefix()}
	err := r.End()
	if err == nil {
		err = f.check()
	}
	if err != nil {
		return Genesis{}, fmt.Errorf("parse founding: %w", err)
	}
	return f, nil
}

func (g Genesis) check() error {
	switch {
	case g.Creator.IsZero():
		return fmt.Errorf("no founder")
	case g.Range.IsValid() && g.Range != canonical(g.Range):
		return fmt.Errorf("range %v is not an aligned prefix", g.Range)
	case g.Subnet.IsValid() && g.Subnet != canonical(g.Subnet):
		return fmt.Errorf("default subnet %v is not an aligned prefix", g.Subnet)
	case g.Subnet.IsValid() && !(g.Range.IsValid() && g.Range.Overlaps(g.Subnet)):
		return fmt.Errorf("default subnet %v does not overlap the range %v", g.Subnet, g.Range)
	}
	return nil
}

// canonical returns p with its host bits cleared, or the zero Prefix if p is an IPv4-mapped IPv6 prefix.
func canonical(p netip.Prefix) netip.Prefix {
	if p.Addr().Is4In6() {
		return netip.Prefix{}
	}
	return p.Masked()
}
