package wire

import (
	"errors"
	"net/netip"
	"reflect"
	"slices"
	"testing"
)

func TestFieldsRoundTrip(t *testing.T) {
	extensions := []TLV{{1, []byte{}}, {2, make([]byte, 255)}}
	for _, text := range []string{"", "10.0.0.0", "fd00::"} {
		addr, _ := netip.ParseAddr(text) // the empty text gives the zero address
		var at netip.AddrPort
		var prefix netip.Prefix
		if addr.IsValid() {
			at, prefix = netip.AddrPortFrom(addr, 6783), netip.PrefixFrom(addr, 8)
		}
		b, err := AppendTLVs(AppendPrefix(AppendAddrPort(AppendAddr(nil, addr), at), prefix), extensions)
		if err != nil {
			t.Fatal(err)
		}

		r := Reader{Rest: b}
		got := []any{r.Addr(), r.AddrPort(), r.Prefix(), r.TLVs(len(r.Rest))}
		if want := []any{addr, at, prefix, extensions}; r.End() != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("read %v, %v; want %v", got, r.Err, want)
		}
	}
}

func TestIntegersAreBigEndian(t *testing.T) {
	r := Reader{Rest: []byte{1, 1, 2, 1, 2, 3, 4, 1, 2, 3, 4, 5, 6, 7, 8}}
	if r.U8() != 1 || r.U16() != 0x102 || r.U32() != 0x1020304 || r.U64() != 0x102030405060708 || r.End() != nil {
		t.Errorf("wrong values, or %v", r.Err)
	}
}

func TestMalformedFieldsAreRefused(t *testing.T) {
	prefix := func(r *Reader) { r.Prefix() }
	extensions := func(r *Reader) { r.TLVs(len(r.Rest)) }
	mapped := netip.MustParseAddr("::ffff:10.0.0.0").AsSlice()
	for name, c := range map[string]struct {
		read  func(*Reader)
		input []byte
	}{
		"unknown family":      {prefix, []byte{5}},
		"truncated address":   {prefix, []byte{4, 10}},
		"IPv4 in IPv6 form":   {prefix, slices.Concat([]byte{6}, mapped, []byte{128})},
		"too long a prefix":   {prefix, []byte{4, 10, 0, 0, 0, 33}},
		"host bits":           {prefix, []byte{4, 10, 0, 0, 1, 8}},
		"trailing byte":       {prefix, []byte{0, 0}},
		"half an extension":   {extensions, []byte{1}},
		"truncated extension": {extensions, []byte{1, 2, 0}},
	} {
		r := Reader{Rest: c.input}
		c.read(&r)
		if r.End() == nil {
			t.Errorf("%s: accepted", name)
		}
	}
	if _, err := AppendTLVs(nil, []TLV{{1, make([]byte, 256)}}); err == nil {
		t.Error("an oversized extension was encoded")
	}
}

// A parser reads all fields and checks once, so the first error must last.
func TestFirstErrorSticks(t *testing.T) {
	r := Reader{Rest: []byte{1, 2, 3}}
	r.U32()
	r.Fail("a later error")
	if got := r.U8(); got != 0 || !errors.Is(r.End(), ErrShort) {
		t.Errorf("after a short read: %d, %v; want 0 and ErrShort", got, r.Err)
	}
}

func TestSizeAndVersionAreChecked(t *testing.T) {
	for message, valid := range map[string]bool{"\x01ab": true, "\x01abc": false, "\x02ab": false, "": false} {
		r := NewReader([]byte(message), 3)
		r.Version(1)
		if (r.Err == nil) != valid {
			t.Errorf("%q: %v, want it accepted: %t", message, r.Err, valid)
		}
	}
}
