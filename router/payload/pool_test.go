package payload

import (
	"bytes"
	"net/netip"
	"testing"

	"weft/dev/testenv"
)

const storedPool = "\x01\x01\x04\x0a\x28\x01\x80\x19\x18"

func TestPoolFormat(t *testing.T) {
	pool := Pool{Subnet: netip.MustParsePrefix("10.40.1.0/24"), Range: netip.MustParsePrefix("10.40.1.128/25")}
	if b, err := EncodePool(Set, pool); err != nil || string(b) != storedPool {
		t.Errorf("EncodePool = %q, %v; want %q", b, err, storedPool)
	}
	if o, p, err := ParsePool([]byte(storedPool)); err != nil || o != Set || p != pool {
		t.Errorf("ParsePool = %v, %v, %v; want %v, %v", o, p, err, Set, pool)
	}

	for what, lengths := range map[string]string{
		"host bits":                 "\x18\x18",
		"a range around its subnet": "\x19\x1a",
		"an invalid length":         "\x21\x18",
		"a trailing byte":           "\x19\x18\x00",
	} {
		if _, _, err := ParsePool([]byte(storedPool[:7] + lengths)); err == nil {
			t.Errorf("accepted a pool with %s", what)
		}
	}
}

func FuzzParsePool(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	fuzzer.Add([]byte(storedPool))
	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		o, p, err := ParsePool(b)
		if err != nil {
			return
		}
		if again, err := EncodePool(o, p); err != nil || !bytes.Equal(again, b) {
			t.Errorf("%q is encoded again as %q, %v", b, again, err)
		}
	})
}
