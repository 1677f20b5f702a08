package payload

import (
	"bytes"
	"math/rand/v2"
	"net/netip"
	"testing"
)

const storedRoute = "\x01\x01\x04\xc0\xa8\x01\x00\x18\x04shop"

func TestRouteFormat(t *testing.T) {
	want := Route{netip.MustParsePrefix("192.168.1.0/24"), "shop"}
	if o, got, err := ParseRoute([]byte(storedRoute)); err != nil || o != Set || got != want {
		t.Errorf("ParseRoute = %v, %v, %v; want %v, %v", o, got, err, Set, want)
	}
	for _, bad := range []Route{{}, {netip.MustParsePrefix("192.168.1.1/24"), "shop"}, {want.Prefix, "a;reboot"}} {
		if _, err := EncodeRoute(Set, bad); err == nil {
			t.Errorf("encoded the invalid route %v", bad)
		}
	}
}

// Whatever parses has exactly one encoding.
func TestParseMutatedRoutes(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 20_000 {
		b := []byte(storedRoute + "x")
		b[random.IntN(len(b))] = byte(random.Uint32())
		b = b[:len(b)-random.IntN(3)*random.IntN(7)]
		o, r, err := ParseRoute(b)
		if err != nil {
			continue
		}
		if again, err := EncodeRoute(o, r); err != nil || !bytes.Equal(again, b) {
			t.Fatalf("%q parses as %v, which encodes as %q, %v", b, r, again, err)
		}
	}
}
