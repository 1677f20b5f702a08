package payload

import (
	"bytes"
	"net/netip"
	"testing"

	"weft/dev/testenv"
)

func FuzzDualStack(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	for want, d := range map[string]DualStack{
		"\x01\x01\x00\x04\x0a\x20\x00\x00\x0c": {Prefix: netip.MustParsePrefix("10.32.0.0/12")},
		"\x01\x01\x01\x04\x0a\x20\x01\x07\x18": {Prefix: netip.MustParsePrefix("10.32.1.7/24"), Except: true},
	} {
		b, err := EncodeDualStack(Set, d)
		if _, got, _ := ParseDualStack(b); err != nil || string(b) != want || got != d {
			f.Errorf("%v is encoded as %x (%v), and parsed as %v", d, b, err, got)
		}
		for i := range b {
			fuzzer.Add(b[:i])
			fuzzer.Add(bytes.Join([][]byte{b[:i], b[i+1:]}, []byte{0xff}))
		}
	}

	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		if o, d, err := ParseDualStack(b); err == nil {
			if again, err := EncodeDualStack(o, d); err != nil || !bytes.Equal(again, b) {
				t.Errorf("%x is parsed as %v, and encoded as %x (%v)", b, d, again, err)
			}
		}
	})
}
