package payload

import (
	"bytes"
	"net/netip"
	"strings"
	"testing"

	"weft/dev/testenv"
)

func TestNetworkFormat(t *testing.T) {
	shop := Network{Name: "shop", Subnet: netip.MustParsePrefix("10.32.4.0/22"), Assigned: true}
	const stored = "\x01\x01\x01\x04\x0a\x20\x04\x00\x16\x04shop"
	if b, err := EncodeNetwork(Set, shop); err != nil || string(b) != stored {
		t.Errorf("EncodeNetwork = %q, %v; want %q", b, err, stored)
	}
	if o, n, err := ParseNetwork([]byte(stored)); err != nil || o != Set || n != shop {
		t.Errorf("ParseNetwork = %v, %v, %v; want %v, %v", o, n, err, Set, shop)
	}
	for _, name := range []string{"", "a\x1b[2J", "\xff", strings.Repeat("n", MaxNetworkName+1)} {
		if _, err := EncodeNetwork(Set, Network{Name: name, Subnet: shop.Subnet}); err == nil {
			t.Errorf("the name %.10q was encoded", name)
		}
	}
}

func FuzzParseNetwork(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	fuzzer.Add([]byte("\x01\x01\x01\x04\x0a\x20\x04\x00\x16\x04shop"))
	fuzzer.Add([]byte("\x01\x02\x00\x04\x0a\x20\x00\x00\x0c\x04weft"))
	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		o, n, err := ParseNetwork(b)
		if err != nil {
			return
		}
		if again, err := EncodeNetwork(o, n); err != nil || !bytes.Equal(again, b) {
			t.Errorf("%q is encoded again as %q, %v", b, again, err)
		}
	})
}
