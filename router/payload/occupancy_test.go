package payload

import (
	"bytes"
	"net/netip"
	"testing"
	"time"

	"weft/dev/testenv"
)

var occupancies = map[string]Occupancy{
	"\x01\x00\x00\x00\x08": {Owned: 8},
	"\x01\x00\x00\x01\x00\x04\x0a\x28\x01\x07\x00\x00\x03\xe8": {256, netip.MustParseAddr("10.40.1.7"), time.Second},
}

func TestOccupancyFormat(t *testing.T) {
	for text, want := range occupancies {
		if b := want.Encode(); string(b) != text {
			t.Errorf("%+v is encoded as %q, want %q", want, b, text)
		}
		if got, err := ParseOccupancy([]byte(text)); err != nil || got != want {
			t.Errorf("%q is parsed as %+v (%v), want %+v", text, got, err, want)
		}
		for _, malformed := range []string{text[:len(text)-1], text + "\x00", "\x02" + text[1:]} {
			if _, err := ParseOccupancy([]byte(malformed)); err == nil {
				t.Errorf("%q was accepted", malformed)
			}
		}
	}
}

func FuzzParseOccupancy(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	for text := range occupancies {
		fuzzer.Add([]byte(text))
	}
	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		if o, err := ParseOccupancy(b); err == nil && !bytes.Equal(o.Encode(), b) {
			t.Errorf("%q is encoded again as %q", b, o.Encode())
		}
	})
}
