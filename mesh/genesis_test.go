package mesh

import (
	"net/netip"
	"strings"
	"testing"

	"weft/dev/testenv"
	"weft/peer"
)

func wireGenesis() Genesis {
	return Genesis{
		Creator: peer.ID{1, 2, 3, 4, 5, 6, 7, 8, 9, 10},
		Nonce:   0x0123456789abcdef,
		Range:   netip.MustParsePrefix("10.32.0.0/12"),
		Subnet:  netip.MustParsePrefix("10.32.4.0/24"),
	}
}

func TestGenesisRoundTrip(t *testing.T) {
	f := wireGenesis()
	if got, want := f.String(), f.Creator.String()+"/0123456789abcdef"; got != want {
		t.Errorf("String is %q, want %q", got, want)
	}

	v6 := f
	v6.Range, v6.Subnet = netip.MustParsePrefix("fd00:1::/32"), netip.MustParsePrefix("fd00:1:2::/48")
	noIPAM := f
	noIPAM.Range, noIPAM.Subnet = netip.Prefix{}, netip.Prefix{}
	noSubnet := f
	noSubnet.Subnet = netip.Prefix{}

	for _, f := range []Genesis{{}, f, v6, noIPAM, noSubnet} {
		encoded, err := f.MarshalBinary()
		if err != nil {
			t.Fatal(err)
		}
		if got, err := ParseGenesis(encoded); err != nil || !got.Equal(f) || got.IsZero() != f.IsZero() {
			t.Errorf("%v round-tripped to %v, %v", f, got, err)
		}

		for n := 1; n < len(encoded); n++ {
			if _, err := ParseGenesis(encoded[:n]); err == nil {
				t.Errorf("%v truncated to %d of %d bytes was accepted", f, n, len(encoded))
			}
		}
		if len(encoded) > 0 {
			if _, err := ParseGenesis(append(encoded, 0)); err == nil {
				t.Error("a trailing byte was accepted")
			}
		}
	}
}

func TestInvalidGenesisIsRejected(t *testing.T) {
	for want, change := range map[string]func(*Genesis){
		"no founder":                         func(f *Genesis) { f.Creator = peer.ID{} },
		"range 10.32.0.1/12 is not":          func(f *Genesis) { f.Range = netip.MustParsePrefix("10.32.0.1/12") },
		"range ::ffff:10.32.0.0/108 is":      func(f *Genesis) { f.Range = netip.MustParsePrefix("::ffff:10.32.0.0/108") },
		"subnet 10.32.4.1/24 is not":         func(f *Genesis) { f.Subnet = netip.MustParsePrefix("10.32.4.1/24") },
		"does not overlap the range":         func(f *Genesis) { f.Subnet = netip.MustParsePrefix("10.0.0.0/16") },
		"does not overlap the range invalid": func(f *Genesis) { f.Range = netip.Prefix{} },
	} {
		f := wireGenesis()
		change(&f)
		if b, err := f.MarshalBinary(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v encoded to %x, %v, want %q", f, b, err, want)
		}
	}
}

func FuzzParseGenesis(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	b, _ := wireGenesis().MarshalBinary()
	fuzzer.Add(b)
	fuzzer.Add(b[:19])
	fuzzer.Fuzz(func(t *testing.T, in []byte) {
		g, err := ParseGenesis(in)
		if err != nil {
			return
		}
		if out, err := g.MarshalBinary(); err != nil || string(out) != string(in) {
			t.Errorf("%x is encoded to %x, %v", in, out, err)
		}
	})
}
