package mesh

import (
	"bytes"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"weft/dev/testenv"
	"weft/mesh/wire"
)

func wireHello(t testing.TB) hello {
	f, err := wireGenesis().MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	return hello{
		Proto:      1,
		Purpose:    purposeProbe,
		ProbeNonce: 0x1122334455667788,
		Observed:   netip.MustParseAddrPort("192.0.2.7:40000"),
		Record:     wireSigned(t, newIdentity(t), wireRecord()),
		Genesis:    f,
		Ext:        []wire.TLV{{Type: 3, Value: []byte("later")}},
	}
}

func TestHelloRoundTrip(t *testing.T) {
	full := wireHello(t)
	v6 := full
	v6.Observed = netip.MustParseAddrPort("[2001:db8::7]:40000")
	for _, h := range []hello{full, v6, {Proto: 1, Record: []byte{}, Genesis: []byte{}}, {Purpose: 99, Record: []byte{1}, Genesis: []byte{}}} {
		b, err := h.encode()
		if err != nil {
			t.Fatal(err)
		}
		if got, err := parseHello(b); err != nil || !reflect.DeepEqual(got, h) {
			t.Errorf("%+v round-tripped to %+v, %v", h, got, err)
		}
	}

	b, _ := full.encode()
	// Truncating any later would leave a valid hello without the extension.
	for n := range len(b) - len("later") - 2 {
		if _, err := parseHello(b[:n]); err == nil {
			t.Errorf("truncation to %d of %d bytes was not detected", n, len(b))
		}
	}

	if _, err := parseHello(make([]byte, maxHello+1)); err == nil {
		t.Error("an oversized hello was accepted")
	}
	if _, err := (hello{Record: make([]byte, maxRecord+1)}).encode(); err == nil {
		t.Error("an oversized record was encoded")
	}

	if got := purposeSync.String() + " " + purpose(77).String(); got != "sync purpose 77" {
		t.Errorf("purposes print as %q, want \"sync purpose 77\"", got)
	}
}

func TestRefusalRoundTrip(t *testing.T) {
	for in, want := range map[Refusal]string{
		{RefusedClone, "identity runs elsewhere"}:    "identity runs elsewhere",
		{RefusedBusy, ""}:                            "refused with code 8",
		{999, "of a later release"}:                  "of a later release",
		{RefusedRange, "two\nlines\x1b[31m \xff"}:    "two lines?[31m ?",
		{RefusedRange, strings.Repeat("ü", 400)}:     strings.Repeat("ü", 250),
		{RefusedRange, "x" + strings.Repeat("ü", 4)}: "xüüüü",
	} {
		got, err := parseRefusal(in.encode())
		if err != nil || got.Code != in.Code || got.Error() != want {
			t.Errorf("%+v round-tripped to %+v, %v, want %q", in, got, err, want)
		}

		// A malicious peer may send control characters unescaped.
		raw := append([]byte{1, 0, 1}, in.Text[:min(len(in.Text), maxRefusalText)]...)
		if got, err := parseRefusal(raw); err != nil || printableLine(got.Text) != got.Text {
			t.Errorf("%q is shown as %q, %v", in.Text, got.Text, err)
		}
	}

	for _, b := range [][]byte{nil, {1}, {1, 0}, {2, 0, 0}, make([]byte, maxRefusal+1)} {
		if _, err := parseRefusal(b); err == nil {
			t.Errorf("%d bytes were accepted as a response", len(b))
		}
	}
}

func FuzzParseHello(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	b, _ := wireHello(f).encode()
	fuzzer.Add(b)
	fuzzer.Fuzz(func(t *testing.T, in []byte) {
		h, err := parseHello(in)
		if err != nil {
			return
		}
		if out, err := h.encode(); err != nil || !bytes.Equal(out, in) {
			t.Errorf("%x is encoded to %x, %v", in, out, err)
		}
	})
}

func FuzzParseRefusal(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	fuzzer.Add(Refusal{RefusedClone, "a clone"}.encode())
	fuzzer.Add([]byte("\x01\x00\x01\xff\xfe\x1b[0m"))
	fuzzer.Fuzz(func(t *testing.T, in []byte) {
		e, err := parseRefusal(in)
		if err != nil {
			return
		}
		if !utf8.ValidString(e.Text) || len(e.Text) > maxRefusalText || strings.ContainsFunc(e.Text, func(r rune) bool { return !unicode.IsPrint(r) }) {
			t.Errorf("%x is shown as %q", in, e.Text)
		}
		if again, err := parseRefusal(e.encode()); err != nil || again != e {
			t.Errorf("%+v round-tripped to %+v, %v", e, again, err)
		}
	})
}
