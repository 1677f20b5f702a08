package ipam

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"weft/internal/prefixes"
)

// Grant transfers the addresses of Prefix from one owner to another. A grant is never withdrawn, only superseded. It
// may be larger or smaller than its predecessors, and versions may have gaps, so one grant can merge adjacent blocks
// with different histories.
type Grant struct {
	Prefix  netip.Prefix // aligned: no host bits set
	From    HostID       // the donor; zero in a seed
	To      HostID       // the new owner; never zero
	Version uint32       // 1 in a seed, else more than that of any grant by which From got an address of Prefix
}

// takeoverStep is the spacing of takeover versions: each is the takeover's ID times this value. Any unreplicated
// grant of a dead host has a lower version.
const takeoverStep = 1 << 13

// Takeover reports whether g transfers a dead host's space; see Ledger. Its version outranks any grant that the
// dead host may have made.
func (g Grant) Takeover() bool { return g.Version > 0 && g.Version%takeoverStep == 0 }

// nextVersion returns the version of a grant that follows one of version v.
func nextVersion(v uint32) uint32 {
	v++
	// Multiples of takeoverStep are reserved for takeovers.
	if v%takeoverStep == 0 {
		v++
	}
	return v
}

// Seed returns the grant that starts a mesh's ring by assigning all of whole to the bootstrap host.
func Seed(whole netip.Prefix, to HostID) Grant {
	return Grant{Prefix: whole.Masked(), To: to, Version: 1}
}

// String formats g for logs: "10.32.0.0/13 v2 from A to B".
func (g Grant) String() string {
	if g.From.IsZero() {
		return fmt.Sprintf("%v v%d seeds %v", g.Prefix, g.Version, g.To)
	}
	return fmt.Sprintf("%v v%d from %v to %v", g.Prefix, g.Version, g.From, g.To)
}

// check returns an error if g is malformed. Whether its donor owns the addresses is up to the ring.
func (g Grant) check() error {
	switch {
	case !g.Prefix.IsValid():
		return errors.New("no prefix")
	case g.Prefix != g.Prefix.Masked():
		return fmt.Errorf("%v is not aligned", g.Prefix)
	case g.Prefix.Addr().Is4In6():
		return fmt.Errorf("%v is IPv4 in IPv6 form", g.Prefix)
	case g.To.IsZero():
		return errors.New("to nobody")
	case g.Version == 0:
		return errors.New("version 0")
	case g.From.IsZero() != (g.Version == 1):
		return fmt.Errorf("version %d from %v: a seed, and only a seed, has version 1 and is from nobody",
			g.Version, g.From)
	case g.From == g.To:
		return errors.New("to its own giver")
	}
	return nil
}

// grantForm is the version of the wire form, its first byte. Big endian: form 1 | address family 1, 4 or 6 |
// prefix length 1 | address 4 or 16, without host bits | from 10, zero for a seed | to 10 | version 4.
const grantForm = 1

// AppendBinary appends the wire form of g, 31 bytes for IPv4 and 43 for IPv6. It fails for a grant
// that ParseGrant would refuse.
func (g Grant) AppendBinary(b []byte) ([]byte, error) {
	if err := g.check(); err != nil {
		return b, fmt.Errorf("encode grant: %w", err)
	}

	b = append(b, grantForm, addrFamily(g.Prefix.Addr()), byte(g.Prefix.Bits()))
	b = append(b, g.Prefix.Addr().AsSlice()...)
	b = append(b, g.From[:]...)
	b = append(b, g.To[:]...)
	return binary.BigEndian.AppendUint32(b, g.Version), nil
}

// ParseGrant parses the wire form. The result is well formed and aligned; the ring determines whether it is valid
// in its chain.
func ParseGrant(wire []byte) (Grant, error) {
	in := factReader{rest: wire}
	form, size, bits := in.u8(), in.readAddrSize(), in.u8()
	addr, _ := netip.AddrFromSlice(in.readBytes(size))
	grant := Grant{
		Prefix:  netip.PrefixFrom(addr, int(bits)),
		From:    in.readOwner(),
		To:      in.readOwner(),
		Version: in.u32(),
	}

	// An unknown form or a wrong length makes the fields meaningless, so those errors take precedence.
	err := grant.check()
	switch {
	case form != grantForm:
		err = fmt.Errorf("form %d is unknown (this is form %d)", form, grantForm)
	case in.malformed || len(in.rest) > 0:
		err = fmt.Errorf("%d bytes are not its length", len(wire))
	}
	if err != nil {
		return Grant{}, fmt.Errorf("parse grant: %w", err)
	}
	return grant, nil
}

// seedGrants gives the range whole its first owners. It splits it into 16 equal blocks, or more for many hosts, and
// divides those evenly. The first hosts get any remainder: three hosts get 6, 5 and 5.
func seedGrants(whole netip.Prefix, hosts []HostID) []Grant {
	// Choose a power of two that gives each host at least two blocks, as far as the range has that many addresses.
	extraBits, blocks := 4, 16
	for blocks < 2*len(hosts) {
		extraBits, blocks = extraBits+1, blocks*2
	}
	for whole.Bits()+extraBits > whole.Addr().BitLen() {
		extraBits, blocks = extraBits-1, blocks/2
	}

	// Each host gets a run of consecutive blocks, granted as the fewest prefixes.
	var grants []Grant
	next := whole.Masked().Addr()
	for i, host := range hosts {
		share := blocks / len(hosts)
		if i < blocks%len(hosts) {
			share++
		}

		// A tiny range has fewer addresses than hosts.
		if share == 0 {
			break
		}

		first, last := next, netip.Addr{}
		for range share {
			last = prefixes.Last(netip.PrefixFrom(next, whole.Bits()+extraBits))
			next = last.Next()
		}
		for _, p := range prefixes.Between(first, last) {
			grants = append(grants, Grant{Prefix: p, To: host, Version: 1})
		}
	}
	return grants
}
