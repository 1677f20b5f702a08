package oplog

import (
	"bytes"
	"reflect"
	"strings"
	"testing"

	"weft/dev/testenv"
	"weft/mesh/secret"
	"weft/mesh/session"
	"weft/mesh/wire"
	"weft/peer"
)

// wireSecret returns the secret with which the fixtures were recorded.
func wireSecret(t testing.TB) secret.Secret {
	t.Helper()
	s, err := secret.FromBytes([]byte("ABCDEFGHIJKLMNOPQRSTUVWXYZ-12345"))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func wireEntry(t testing.TB, id *peer.Identity, e Entry) Entry {
	t.Helper()
	e, err := SignEntry(id, wireSecret(t).MeshID(), e)
	if err != nil {
		t.Fatal(err)
	}
	return e
}

func TestEntryRoundTrip(t *testing.T) {
	id := newIdentity(t)
	mesh := wireSecret(t).MeshID()
	for name, in := range map[string]Entry{
		"epoch header":    {Epoch: 1, Seq: 1, Kind: KindEpochHeader, Payload: []byte("anything")},
		"secret epoch":    {Epoch: 5, Seq: 2, SecretEpoch: 9, Kind: KindName, Payload: []byte("a name")},
		"large numbers":   {Epoch: 1 << 63, Seq: 1 << 62, Kind: 60000},
		"largest payload": {Epoch: 5, Seq: 3, Kind: KindIPAM, Payload: make([]byte, maxPayload)},
	} {
		t.Run(name, func(t *testing.T) {
			e := wireEntry(t, id, in)
			if want := id.ID(); e.Author != want {
				t.Errorf("the author before parsing = %v, want %v", e.Author, want)
			}
			if n := len(e.Raw()); n > MaxEntry {
				t.Errorf("the entry has %d bytes, want at most %d", n, MaxEntry)
			}

			b := bytes.Clone(e.Raw())
			got, err := ParseEntry(b)
			if err != nil {
				t.Fatalf("ParseEntry: %v", err)
			}
			// ParseEntry must have copied its input.
			clear(b)
			if !bytes.Equal(got.Raw(), e.Raw()) {
				t.Errorf("Raw() = %x, want %x", got.Raw(), e.Raw())
			}
			if !bytes.Equal(got.Payload, in.Payload) {
				t.Errorf("Payload = %q, want %q", got.Payload, in.Payload)
			}
			if got.Kind != in.Kind {
				t.Errorf("Kind = %v, want %v", got.Kind, in.Kind)
			}
			if got.Epoch != in.Epoch {
				t.Errorf("Epoch = %v, want %v", got.Epoch, in.Epoch)
			}
			if got.Seq != in.Seq {
				t.Errorf("Seq = %v, want %v", got.Seq, in.Seq)
			}
			if got.SecretEpoch != in.SecretEpoch {
				t.Errorf("SecretEpoch = %v, want %v", got.SecretEpoch, in.SecretEpoch)
			}
			if want := id.ID(); got.Author != want {
				t.Errorf("Author = %v, want %v", got.Author, want)
			}

			if err := got.Verify(id.Public(), mesh); err != nil {
				t.Errorf("Verify: %v", err)
			}
			if err := got.Verify(id.Public(), secret.New().MeshID()); err == nil {
				t.Error("entry of another mesh verified")
			}
			if err := got.Verify(newIdentity(t).Public(), mesh); err == nil {
				t.Error("entry verified with another's key")
			}
			if err := got.Verify(nil, mesh); err == nil {
				t.Error("entry verified with no key")
			}
		})
	}

	t.Run("empty entry", func(t *testing.T) {
		if err := (Entry{}).Verify(id.Public(), mesh); err == nil {
			t.Error("empty entry verified")
		}
	})
}

func TestCorruptEntryIsRejected(t *testing.T) {
	id := newIdentity(t)
	mesh := wireSecret(t).MeshID()
	raw := wireEntry(t, id, Entry{Epoch: 5, Seq: 2, Kind: KindName, Payload: []byte("a name")}).Raw()
	for i := range raw {
		bad := bytes.Clone(raw)
		bad[i] ^= 1
		if e, err := ParseEntry(bad); err == nil && e.Verify(id.Public(), mesh) == nil {
			t.Errorf("a change to byte %d was not detected", i)
		}
		if _, err := ParseEntry(raw[:i]); err == nil {
			t.Errorf("truncation to %d bytes was not detected", i)
		}
	}
	if _, err := ParseEntry(append(bytes.Clone(raw), 0)); err == nil {
		t.Error("a trailing byte was not detected")
	}

	for want, e := range map[string]Entry{
		"begin at 1":         {Epoch: 5, Kind: KindName},
		"begin at 1 ":        {Seq: 5, Kind: KindName},
		"no kind":            {Epoch: 5, Seq: 2},
		"more than 900":      {Epoch: 5, Seq: 2, Kind: KindName, Payload: make([]byte, 901)},
		"must be the first":  {Epoch: 5, Seq: 1, Kind: KindName},
		"must be the first ": {Epoch: 5, Seq: 2, Kind: KindEpochHeader},
	} {
		if _, err := SignEntry(id, mesh, e); err == nil || !strings.Contains(err.Error(), strings.TrimSpace(want)) {
			t.Errorf("%+v: %v, want %q", e, err, want)
		}
	}
}

func TestEntryStream(t *testing.T) {
	id := newIdentity(t)
	es := []Entry{
		wireEntry(t, id, Entry{Epoch: 5, Seq: 2, Kind: KindName, Payload: []byte("a")}),
		wireEntry(t, id, Entry{Epoch: 5, Seq: 3, Kind: 999}),
	}
	b := AppendEntries(nil, es...)

	t.Run("round trip", func(t *testing.T) {
		got, err := SplitEntries(b)
		if err != nil {
			t.Fatalf("SplitEntries: %v", err)
		}
		if len(got) != 2 {
			t.Fatalf("len(got) = %v, want 2", len(got))
		}
		if !bytes.Equal(got[1].Raw(), es[1].Raw()) {
			t.Errorf("the second entry = %x, want %x", got[1].Raw(), es[1].Raw())
		}
	})

	t.Run("empty", func(t *testing.T) {
		got, err := SplitEntries(nil)
		if err != nil {
			t.Fatalf("SplitEntries: %v", err)
		}
		if got != nil {
			t.Errorf("entries = %v, want nil", got)
		}
	})

	t.Run("truncated", func(t *testing.T) {
		got, err := SplitEntries(b[:len(b)-1])
		if err == nil {
			t.Error("a truncated stream was accepted")
		}
		if len(got) != 1 {
			t.Errorf("entries = %+v, want one", got)
		}
	})

	t.Run("oversized", func(t *testing.T) {
		if _, err := SplitEntries(make([]byte, session.MaxMsg+1)); err == nil {
			t.Error("an oversized stream was accepted")
		}
	})
}

func TestEpochHeader(t *testing.T) {
	meshSecret := wireSecret(t)
	id := newIdentity(t)
	begin := func(header EpochHeader, kind Kind, secretEpoch uint32) Entry {
		t.Helper()
		b, err := header.MarshalBinary()
		if err != nil {
			t.Fatal(err)
		}
		seq := uint64(1)
		if kind != KindEpochHeader {
			seq = 2
		}
		return wireEntry(t, id, Entry{Epoch: 3, Seq: seq, SecretEpoch: secretEpoch, Kind: kind, Payload: b})
	}

	header := NewEpochHeader(id, meshSecret, 4, 77, 12)
	header.Ext = []wire.TLV{{Type: 9, Value: []byte("later")}}
	got, err := VerifyEpochHeader(begin(header, KindEpochHeader, 4), meshSecret)
	if err != nil || !reflect.DeepEqual(got, header) {
		t.Errorf("round-tripped to %+v, %v", got, err)
	}

	stranger := NewEpochHeader(id, secret.New(), 4, 77, 12)        // never had the secret
	other := NewEpochHeader(newIdentity(t), meshSecret, 4, 77, 12) // admitted, but not the author
	for name, e := range map[string]Entry{
		"another kind":         begin(header, KindName, 4),
		"another secret epoch": begin(header, KindEpochHeader, 5),
		"not admitted":         begin(stranger, KindEpochHeader, 4),
		"identity of another":  begin(other, KindEpochHeader, 4),
		"malformed payload":    wireEntry(t, id, Entry{Epoch: 3, Seq: 1, Kind: KindEpochHeader, Payload: []byte("x")}),
	} {
		if _, err := VerifyEpochHeader(e, meshSecret); err == nil {
			t.Errorf("%s: accepted an invalid epoch header", name)
		}
	}

	for _, g := range []EpochHeader{{}, {Identity: id.Public()}, {Snapshot: 1}} {
		if _, err := g.MarshalBinary(); err == nil {
			t.Errorf("encoded the invalid header %+v", g)
		}
	}
}

func FuzzParseEntry(f *testing.F) {
	id := newIdentity(f)
	f.Add(wireEntry(f, id, Entry{Epoch: 5, Seq: 2, Kind: KindName, Payload: []byte("a")}).Raw())
	pub := id.Public()
	mesh := wireSecret(f).MeshID()

	f.Fuzz(func(t *testing.T, in []byte) {
		e, err := ParseEntry(in)
		if err != nil {
			return
		}
		if !bytes.Equal(e.Raw(), in) {
			t.Error("Raw differs from the input")
		}
		e.Verify(pub, mesh)
		VerifyEpochHeader(e, wireSecret(t))
		if es, err := SplitEntries(AppendEntries(nil, e, e)); err != nil || len(es) != 2 {
			t.Errorf("stream of a parsed entry: %d, %v", len(es), err)
		}
	})
}

func FuzzSplitEntries(f *testing.F) {
	id := newIdentity(f)
	e := wireEntry(f, id, Entry{Epoch: 5, Seq: 2, Kind: KindName, Payload: []byte("a")})
	f.Add(AppendEntries(nil, e, e))
	f.Fuzz(func(t *testing.T, in []byte) {
		es, err := SplitEntries(in)
		out := AppendEntries(nil, es...)
		if !bytes.HasPrefix(in, out) || (err == nil && len(out) != len(in)) {
			t.Errorf("%x is encoded to %x", in, out)
		}
	})
}

func FuzzParseEpochHeader(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	g := NewEpochHeader(newIdentity(f), wireSecret(f), 0, 1, 2)
	g.Ext = []wire.TLV{{Type: 9, Value: []byte("later")}}
	b, _ := g.MarshalBinary()
	fuzzer.Add(b)

	fuzzer.Fuzz(func(t *testing.T, in []byte) {
		g, err := ParseEpochHeader(in)
		if err != nil {
			return
		}
		if out, err := g.MarshalBinary(); err != nil || !bytes.Equal(out, in) {
			t.Errorf("%x is encoded to %x, %v", in, out, err)
		}
	})
}
