package payload

import (
	"net/netip"

	"weft/mesh/wire"
)

// newHeader returns the version and the Op with which the payload of a value begins.
func newHeader(op Op) []byte { return []byte{version, byte(op)} }

// appendAddr appends an address after its family, 4 or 6.
func appendAddr(b []byte, a netip.Addr) []byte {
	if a.Is4() {
		b = append(b, 4)
	} else {
		b = append(b, 6)
	}
	return append(b, a.AsSlice()...)
}

// appendPrefix appends a prefix's address, and then its length.
func appendPrefix(b []byte, p netip.Prefix) []byte {
	return append(appendAddr(b, p.Addr()), byte(p.Bits()))
}

// appendString appends a string of at most 255 bytes after its length.
func appendString(b []byte, s string) []byte { return append(append(b, byte(len(s))), s...) }

// reader reads the fields of a payload. After an error it returns zeros, so a parser reads all fields and checks once.
type reader struct {
	wire.Reader
	op Op // set by readHeader
}

func newReader(b []byte) reader { return reader{Rest: b} }

// readHeader reads the version and the Op with which the payload of a value begins, and returns a reader for the rest.
// The parser ends with finish.
func readHeader(b []byte, wantVersion byte) reader {
	in := newReader(b)
	gotVersion := in.U8()
	in.op = Op(in.U8())

	switch {
	case in.Err != nil:
	case gotVersion != wantVersion:
		in.Err = ErrNewer
	case in.op != Set && in.op != Delete:
		in.Err = ErrMalformed
	}
	return in
}

// finish returns the Op and the value that were read from in. The payload is malformed if it was truncated, has bytes
// left over, or holds a value that is not valid.
func finish[T any](in *reader, value T, valid bool) (Op, T, error) {
	var none T
	switch err := in.End(); {
	case err == ErrNewer:
		return 0, none, ErrNewer
	case err != nil || !valid:
		return 0, none, ErrMalformed
	}
	return in.op, value, nil
}

// readAddr reads the output of appendAddr. An IPv4 address in IPv6 form is an error, so that each has one encoding.
func (in *reader) readAddr() netip.Addr {
	addr := in.Addr()
	if !addr.IsValid() {
		in.Fail("no address")
	}
	return addr
}

// readPrefix reads the output of appendPrefix. The result keeps its host bits, and is invalid if its length is.
func (in *reader) readPrefix() netip.Prefix { return netip.PrefixFrom(in.readAddr(), int(in.U8())) }

// readString reads the output of appendString.
func (in *reader) readString() string { return string(in.Take(int(in.U8()))) }

// readItem reads a two-byte length, and returns so many bytes.
func (in *reader) readItem() []byte { return in.Take(int(in.U16())) }

// readFlag reads a byte of flags, of which only bit 0 is defined.
func (in *reader) readFlag() bool {
	flags := in.U8()
	if flags > 1 {
		in.Fail("undefined flags")
	}
	return flags == 1
}
