// Package wire encodes and decodes the fields of weft's binary formats: big-endian integers, addresses,
// prefixes and TLV extensions. It defines no formats itself.
package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
)

// ErrShort reports truncated input.
var ErrShort = errors.New("truncated")

// Reader consumes fields from the start of a message. Errors are sticky: after the first, it returns zeros,
// so a parser can read every field and check once.
type Reader struct {
	Rest []byte
	Err  error
}

// NewReader returns a Reader for a message, which has failed already if the message is longer than limit.
func NewReader(message []byte, limit int) Reader {
	r := Reader{Rest: message}
	if len(message) > limit {
		r.Fail("%d bytes, more than %d", len(message), limit)
	}
	return r
}

// Version reads the byte that gives a format's version, and fails unless that is want.
func (r *Reader) Version(want uint8) {
	if v := r.U8(); v != want {
		r.Fail("unsupported format version %d", v)
	}
}

// Take returns the next n bytes. They are part of the input, so a caller that keeps them must copy.
func (r *Reader) Take(n int) []byte {
	if r.Err == nil && n > len(r.Rest) {
		r.Err = ErrShort
	}
	if r.Err != nil {
		// Callers convert the result to arrays, so it must have the full length. They must limit an n that comes from
		// the input.
		return make([]byte, n)
	}
	b := r.Rest[:n:n]
	r.Rest = r.Rest[n:]
	return b
}

// U8 reads one byte.
func (r *Reader) U8() uint8 { return r.Take(1)[0] }

// U16 reads a big-endian uint16.
func (r *Reader) U16() uint16 { return binary.BigEndian.Uint16(r.Take(2)) }

// U32 reads a big-endian uint32.
func (r *Reader) U32() uint32 { return binary.BigEndian.Uint32(r.Take(4)) }

// U64 reads a big-endian uint64.
func (r *Reader) U64() uint64 { return binary.BigEndian.Uint64(r.Take(8)) }

// Fail records an error, unless there is one already.
func (r *Reader) Fail(format string, args ...any) {
	if r.Err == nil {
		r.Err = fmt.Errorf(format, args...)
	}
}

// End returns the first error. Bytes that are left over are an error, too.
func (r *Reader) End() error {
	if len(r.Rest) > 0 {
		r.Fail("%d trailing bytes", len(r.Rest))
	}
	return r.Err
}

// Addr reads family u8 (4 or 6; 0: the zero address) and the address. It rejects an IPv4-mapped IPv6 address, so that
// every address has exactly one encoding.
func (r *Reader) Addr() netip.Addr {
	switch f := r.U8(); f {
	case 0:
		return netip.Addr{}
	case 4:
		return netip.AddrFrom4([4]byte(r.Take(4)))
	case 6:
		a := netip.AddrFrom16([16]byte(r.Take(16)))
		if a.Is4In6() {
			r.Fail("address %v is IPv4 in IPv6 form", a)
		}
		return a
	default:
		r.Fail("address family %d is neither 4 nor 6", f)
		return netip.Addr{}
	}
}

// AddrPort reads an address and, unless it is the zero address, a port.
func (r *Reader) AddrPort() netip.AddrPort {
	a := r.Addr()
	if !a.IsValid() {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(a, r.U16())
}

// Prefix reads an address and, unless it is the zero address, a length. Bits after the length must
// be zero.
func (r *Reader) Prefix() netip.Prefix {
	a := r.Addr()
	if !a.IsValid() {
		return netip.Prefix{}
	}
	p := netip.PrefixFrom(a, int(r.U8()))
	if !p.IsValid() || p != p.Masked() {
		r.Fail("prefix %v/%d is not an aligned prefix", a, p.Bits())
	}
	return p
}

// AppendAddr appends the encoding that Reader.Addr reads.
func AppendAddr(b []byte, a netip.Addr) []byte {
	a = a.Unmap()
	switch {
	case a.Is4():
		return append(append(b, 4), a.AsSlice()...)
	case a.Is6():
		return append(append(b, 6), a.AsSlice()...)
	default:
		return append(b, 0)
	}
}

// AppendAddrPort appends the encoding that Reader.AddrPort reads.
func AppendAddrPort(b []byte, ap netip.AddrPort) []byte {
	b = AppendAddr(b, ap.Addr())
	if !ap.Addr().IsValid() {
		return b
	}
	return binary.BigEndian.AppendUint16(b, ap.Port())
}

// AppendPrefix appends the encoding that Reader.Prefix reads.
func AppendPrefix(b []byte, p netip.Prefix) []byte {
	if !p.IsValid() {
		return append(b, 0)
	}
	return append(AppendAddr(b, p.Addr()), uint8(p.Bits()))
}

// TLV is an extension: a field that a later release has added to a format. Readers keep unknown
// types.
type TLV struct {
	Type  uint8
	Value []byte // at most 255 bytes
}

// TLVs reads type u8, length u8, value, until n bytes are used up.
func (r *Reader) TLVs(n int) []TLV {
	in := Reader{Rest: r.Take(n), Err: r.Err}
	var out []TLV
	for in.Err == nil && len(in.Rest) > 0 {
		t := TLV{Type: in.U8()}
		t.Value = append([]byte{}, in.Take(int(in.U8()))...)
		out = append(out, t)
	}
	if in.Err != nil {
		r.Fail("extensions: %w", in.Err)
		return nil
	}
	return out
}

// AppendTLVs appends the encoding that Reader.TLVs reads.
func AppendTLVs(b []byte, ts []TLV) ([]byte, error) {
	for _, t := range ts {
		if len(t.Value) > 255 {
			return nil, fmt.Errorf("extension %d has %d bytes, more than 255", t.Type, len(t.Value))
		}
		b = append(b, t.Type, uint8(len(t.Value)))
		b = append(b, t.Value...)
	}
	return b, nil
}
