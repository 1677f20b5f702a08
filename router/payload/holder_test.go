package payload

import (
	"bytes"
	"net/netip"
	"testing"

	"weft/dev/testenv"
)

func FuzzHolder(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	addr := netip.MustParseAddr("10.32.0.7")
	for want, h := range map[string]Holder{
		"\x01\x01\x04\x0a\x20\x00\x07\xba\x78\x16\xbf\x8f\x01\xcf\xea\x00":    {Addr: addr, ID: HolderID("abc")},
		"\x01\x01\x04\x0a\x20\x00\x07\x00\x00\x00\x00\x00\x00\x00\x00\x03uid": {Addr: addr, Pod: "uid"},
	} {
		b, err := EncodeHolder(Set, h)
		if _, got, _ := ParseHolder(b); err != nil || string(b) != want || got != h {
			f.Errorf("%v is encoded as %x (%v), and parsed as %v", h, b, err, got)
		}
		for i := range b {
			fuzzer.Add(b[:i])
			fuzzer.Add(bytes.Join([][]byte{b[:i], b[i+1:]}, []byte{0xff}))
		}
	}

	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		if o, h, err := ParseHolder(b); err == nil {
			if again, err := EncodeHolder(o, h); err != nil || !bytes.Equal(again, b) {
				t.Errorf("%x is parsed as %v, and encoded as %x (%v)", b, h, again, err)
			}
		}
	})
}
