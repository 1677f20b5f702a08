package prefixes

import (
	"fmt"
	"math"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func parse(text string) (ps []netip.Prefix) {
	for s := range strings.FieldsSeq(text) {
		ps = append(ps, netip.MustParsePrefix(s))
	}
	return ps
}

func TestContains(t *testing.T) {
	for pair, want := range map[string]bool{
		"10.0.0.0/8 10.0.0.0/8":  true,
		"10.0.0.0/8 10.1.0.0/16": true,
		"10.0.0.0/16 10.0.0.0/8": false,
		"10.0.0.0/8 11.0.0.0/16": false,
		"::/0 10.0.0.0/8":        false,
	} {
		if ps := parse(pair); Contains(ps[0], ps[1]) != want {
			t.Errorf("Contains(%s) is not %v", pair, want)
		}
	}

	if all := parse("0.0.0.0/0")[0]; Contains(all, netip.Prefix{}) || Contains(netip.Prefix{}, all) {
		t.Error("Contains accepted an invalid prefix")
	}

	for addr, want := range map[string]bool{"10.0.0.255": true, "10.0.1.0": false, "fd00::1": true} {
		if AnyContains(parse("10.0.0.0/24 fd00::/8"), netip.MustParseAddr(addr)) != want {
			t.Errorf("AnyContains(%s) is not %v", addr, want)
		}
	}
}

func TestSortedAndOutermost(t *testing.T) {
	const input = "10.1.0.0/16 fd00::/8 10.0.0.0/24 10.0.0.0/16 10.1.0.0/16 10.0.9.0/24 10.2.0.7/24"
	ps := parse(input)
	want := parse("10.0.0.0/16 10.0.0.0/24 10.0.9.0/24 10.1.0.0/16 10.2.0.7/24 fd00::/8")
	if got := Sorted(ps); !slices.Equal(got, want) {
		t.Errorf("Sorted = %v, want %v", got, want)
	}

	want = parse("10.0.0.0/16 10.1.0.0/16 10.2.0.0/24 fd00::/8")
	if got := Outermost(ps); !slices.Equal(got, want) {
		t.Errorf("Outermost = %v, want %v", got, want)
	}
	if !slices.Equal(ps, parse(input)) {
		t.Errorf("the argument was modified: %v", ps)
	}
}

func TestLastAndSize(t *testing.T) {
	for _, c := range []struct {
		prefix, last string
		size         uint64
	}{
		{"0.0.0.0/0", "255.255.255.255", 1 << 32},
		{"10.32.0.0/12", "10.47.255.255", 1 << 20},
		{"10.0.0.7/32", "10.0.0.7", 1},
		{"fd00::/65", "fd00::7fff:ffff:ffff:ffff", 1 << 63},
		{"fd00::/64", "fd00::ffff:ffff:ffff:ffff", math.MaxUint64},
	} {
		p := netip.MustParsePrefix(c.prefix)
		if last, size := Last(p), Size(p); last.String() != c.last || size != c.size {
			t.Errorf("%v ends at %v with %d addresses, want %s and %d", p, last, size, c.last, c.size)
		}
	}
}

func TestSubtract(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	at := func(n int) netip.Addr { return netip.AddrFrom4([4]byte{192, 168, 1, byte(n)}) }
	for range 200 {
		var holes []netip.Prefix
		for range random.IntN(6) {
			holes = append(holes, netip.PrefixFrom(at(random.IntN(256)), 23+random.IntN(10)).Masked())
		}

		rest := Subtract(netip.MustParsePrefix("192.168.1.0/24"), holes)
		for n := range 256 {
			has := func(p netip.Prefix) bool { return p.Contains(at(n)) }
			if slices.ContainsFunc(rest, has) == slices.ContainsFunc(holes, has) {
				t.Fatalf("without %v, got %v: wrong for %v", holes, rest, at(n))
			}
		}
	}
}

func TestIsPrivate(t *testing.T) {
	for addr, want := range map[string]bool{
		"10.0.0.4":           true,
		"100.64.0.1":         true,
		"::ffff:100.127.0.1": true,
		"fd00::1":            true,
		"100.128.0.1":        false,
		"198.18.0.1":         false,
		"2001:db8::1":        false,
	} {
		if got := IsPrivate(netip.MustParseAddr(addr)); got != want {
			t.Errorf("IsPrivate(%s) = %v, want %v", addr, got, want)
		}
	}
}

func TestBetween(t *testing.T) {
	for _, c := range []struct{ first, last, want string }{
		{"0.0.0.0", "255.255.255.255", "[0.0.0.0/0]"},
		{"255.255.255.255", "255.255.255.255", "[255.255.255.255/32]"},
		{"10.0.0.3", "10.0.0.9", "[10.0.0.3/32 10.0.0.4/30 10.0.0.8/31]"},
		{"10.0.0.9", "10.0.0.3", "[]"},
		{"fd00::3", "fd00::9", "[fd00::3/128 fd00::4/126 fd00::8/127]"},
	} {
		if got := fmt.Sprint(Between(netip.MustParseAddr(c.first), netip.MustParseAddr(c.last))); got != c.want {
			t.Errorf("Between(%s, %s) = %s, want %s", c.first, c.last, got, c.want)
		}
	}
}
