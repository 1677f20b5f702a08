package mesh

import (
	"bytes"
	"log/slog"
	"net/netip"
	"testing"

	"weft/mesh/secret"
	"weft/peer"
)

// idleOptions returns the options of a Mesh that is never run.
func idleOptions(t *testing.T) Options {
	return Options{
		Identity:  newIdentity(t),
		Secret:    secret.New(),
		Store:     newDisk(),
		Tunnel:    fixedTunnel{},
		Endpoints: func() []netip.AddrPort { return nil },
		Log:       slog.New(slog.NewTextHandler(t.Output(), nil)),
	}
}

// The cases are those in the comments of loadKeyring and mergeKeyringCopies.
func TestLoadKeyringCases(t *testing.T) {
	opts := idleOptions(t)
	members := []peer.ID{opts.Identity.ID()}
	evicted := peer.ID{1}
	older := secret.Keyring{}.Replace(members, nil)
	current, err := older.Evict(opts.Identity, members, []peer.ID{evicted})
	if err != nil {
		t.Fatal(err)
	}
	newer := current.Replace(members, nil)
	fromToken := secret.Keyring{Number: 9, Current: secret.New()}
	corrupt := []byte{secret.SignedFormat, 1}

	for _, tc := range []struct {
		name        string
		full, plain []byte
		want        secret.Keyring // only its secret is compared
		signed      bool           // the eviction still has its signature
		fails       bool
	}{
		{name: "never rotated"},
		{name: "plain is corrupt", full: current.EncodeSigned(), plain: corrupt, fails: true},
		{name: "full is corrupt, and there is no plain", full: corrupt, fails: true},
		{name: "full is corrupt", full: corrupt, plain: current.Encode(), want: current},
		{name: "full is missing", plain: current.Encode(), want: current},
		{name: "both agree", full: current.EncodeSigned(), plain: current.Encode(), want: current, signed: true},
		{name: "plain is missing", full: current.EncodeSigned(), want: current, signed: true},
		{name: "plain is older", full: current.EncodeSigned(), plain: older.Encode(), want: current, signed: true},
		{name: "plain is from a token", full: current.EncodeSigned(), plain: fromToken.Encode(), want: fromToken, signed: true},
		{name: "plain is newer", full: current.EncodeSigned(), plain: newer.Encode(), want: newer, signed: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			d := newDisk()
			d.buckets[bucketKeyring] = map[string][]byte{keyKeyring: tc.full}
			d.buckets[bucketMesh] = map[string][]byte{keyKeyring: tc.plain}
			opts.Store = d
			m, err := New(opts)
			if (err != nil) != tc.fails {
				t.Fatalf("New = %v, want a failure: %v", err, tc.fails)
			}
			if tc.fails {
				return
			}

			got := m.Keyring()
			if !got.Current.Equal(tc.want.Current) {
				t.Errorf("loaded secret number %d, want number %d", got.Number, tc.want.Number)
			}
			if got.Number == 0 {
				return
			}
			if !got.HasEvicted(evicted) || got.IsFinal(evicted) != tc.signed {
				t.Errorf("the evictions are %v, want one that is signed: %v", got.Evictions, tc.signed)
			}

			m.disk.flush()
			full, plain := d.buckets[bucketKeyring][keyKeyring], d.buckets[bucketMesh][keyKeyring]
			if !bytes.Equal(full, got.EncodeSigned()) || !bytes.Equal(plain, got.Encode()) {
				t.Error("a stored copy differs from the loaded keyring")
			}
		})
	}
}
