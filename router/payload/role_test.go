package payload

import (
	"bytes"
	"net/netip"
	"testing"

	"weft/dev/testenv"
)

func TestRoleEncoding(t *testing.T) {
	role := Role{RoleGuarded, netip.MustParseAddr("10.32.0.9")}
	wire := []byte{1, 2, 2, 4, 10, 32, 0, 9}
	if b, err := EncodeRole(Delete, role); err != nil || !bytes.Equal(b, wire) {
		t.Errorf("EncodeRole = %v, %v; want %v", b, err, wire)
	}
	if o, got, err := ParseRole(wire); err != nil || o != Delete || got != role {
		t.Errorf("ParseRole = %v, %v, %v; want %v, %v", o, got, err, Delete, role)
	}
}

func FuzzRole(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	fuzzer.Add([]byte{1, 1, 1, 4, 10, 32, 0, 9})
	fuzzer.Add([]byte{1, 1, 1, 4, 10, 32, 0, 9, 0})
	fuzzer.Add([]byte{1, 1})
	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		o, role, err := ParseRole(b)
		if err != nil {
			return
		}
		if again, err := EncodeRole(o, role); err != nil || !bytes.Equal(again, b) {
			t.Errorf("%v does not round-trip: got %v, %v", b, again, err)
		}
	})
}
