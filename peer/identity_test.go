package peer

import (
	"bytes"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"weft/internal/hint"
)

func TestIdentityFile(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "state")
	a, created, err := LoadIdentity(dir)
	if err != nil {
		t.Fatalf("first LoadIdentity: %v", err)
	}
	if !created {
		t.Fatal("the first LoadIdentity created no identity")
	}
	b, created, err := LoadIdentity(dir)
	if err != nil {
		t.Fatalf("second LoadIdentity: %v", err)
	}

	t.Run("second load returns the stored identity", func(t *testing.T) {
		if created {
			t.Error("the second LoadIdentity created an identity")
		}
		if got, want := b.ID(), a.ID(); got != want {
			t.Errorf("ID = %v, want %v", got, want)
		}
		if a.WireGuardPrivate() != b.WireGuardPrivate() {
			t.Error("the WireGuard key has changed")
		}
		if a.JoinPrivate() != b.JoinPrivate() {
			t.Error("the join key has changed")
		}
	})

	t.Run("signing key", func(t *testing.T) {
		if got, want := a.ID(), IDOf(a.Public()); got != want {
			t.Errorf("ID = %v, want %v", got, want)
		}
		if !ed25519.Verify(b.Public(), []byte("m"), a.Sign([]byte("m"))) {
			t.Error("the signature does not match the public key")
		}
	})

	t.Run("X25519 keys", func(t *testing.T) {
		if got, want := a.WireGuardPublic(), a.WireGuardPrivate().publicKey(); got != want {
			t.Errorf("the public WireGuard key = %v, want %v", got, want)
		}
		if got, want := a.JoinPublic(), a.JoinPrivate().publicKey(); got != want {
			t.Errorf("the public join key = %v, want %v", got, want)
		}
		if a.WireGuardPublic() == a.JoinPublic() {
			t.Error("the WireGuard key is also the join key")
		}
	})

	t.Run("files", func(t *testing.T) {
		for path, want := range map[string]os.FileMode{dir: 0o700, filepath.Join(dir, "identity"): 0o600} {
			st, err := os.Stat(path)
			if err != nil {
				t.Fatalf("Stat: %v", err)
			}
			if got := st.Mode().Perm(); got != want {
				t.Errorf("%s has the mode %v, want %v", path, got, want)
			}
		}
		if names := list(t, dir); len(names) != 1 {
			t.Errorf("the directory has %v, want one file", names)
		}
	})
}

// The test leaves the files as a crash before the rename would.
func TestIdentityCrash(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "identity.tmp"), []byte("weft-ident"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, created, err := LoadIdentity(dir); err != nil || !created {
		t.Fatalf("LoadIdentity beside a partial file: created %v, error %v; want a new identity", created, err)
	}
	if names := list(t, dir); len(names) != 1 || names[0] != "identity" {
		t.Errorf("the directory has %v, want only identity", names)
	}
}

func TestIdentityCreatedOnce(t *testing.T) {
	dir := t.TempDir()
	var (
		wg   sync.WaitGroup
		mu   sync.Mutex
		ids  = make(map[ID]int)
		made int
	)

	for range 8 {
		wg.Go(func() {
			id, created, err := LoadIdentity(dir)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				t.Error(err)
				return
			}
			ids[id.ID()]++
			if created {
				made++
			}
		})
	}
	wg.Wait()
	if len(ids) != 1 || made != 1 {
		t.Errorf("got %d identities, created %d times; want one, created once", len(ids), made)
	}
}

func TestInvalidIdentityFilesAreRejected(t *testing.T) {
	good := string(mustIdentity(t).encodeFile())
	// flip flips one bit of a key.
	flip := func(s, field string) string {
		i := strings.Index(s, field) + len(field) + 5
		return s[:i] + string(s[i]^1) + s[i+1:]
	}

	for name, tc := range map[string]struct {
		text string
		mode os.FileMode
		err  string
		hint string
	}{
		"others may read": {good, 0o644, "its mode is 0644, so other users can read the host's private keys", "chmod 600 "},
		"empty":           {"", 0o600, "the file is corrupt or is not a weft identity", "backup"},
		"spaces":          {"\n \n", 0o600, "the file is corrupt or is not a weft identity", "backup"},
		"something else":  {"-----BEGIN OPENSSH PRIVATE KEY-----\n", 0o600, "the file is corrupt or is not a weft identity", "backup"},
		"cut off":         {good[:100], 0o600, "the file is corrupt or is not a weft identity", "backup"},
		"cut in check":    {good[:len(good)-3], 0o600, "the file is corrupt or is not a weft identity", "backup"},
		"bit in ed25519":  {flip(good, "ed25519"), 0o600, "the file is corrupt or is not a weft identity", "weft rmpeer"},
		"bit in join":     {flip(good, "join"), 0o600, "the file is corrupt or is not a weft identity", "backup"},
		"newer":           {strings.Replace(good, "weft-identity 1", "weft-identity 2", 1), 0o600, "written by a newer version of weft", "run the version"},
		"no version":      {"weft-identity \n", 0o600, "the file is corrupt or is not a weft identity", "backup"},
		"too long":        {"weft-identity 1\n" + strings.Repeat("x", 5000), 0o600, "the file is corrupt or is not a weft identity", "backup"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			path := filepath.Join(dir, "identity")
			if err := os.WriteFile(path, []byte(tc.text), tc.mode); err != nil {
				t.Fatal(err)
			}
			if err := os.Chmod(path, tc.mode); err != nil {
				t.Fatal(err)
			}

			id, created, err := LoadIdentity(dir)
			if err == nil || id != nil || created {
				t.Fatalf("LoadIdentity = %v, %v, %v; want only an error", id, created, err)
			}
			if !strings.Contains(err.Error(), tc.err) || !strings.Contains(err.Error(), path) {
				t.Errorf("error %q: want it to name the file and say %q", err, tc.err)
			}
			if h := hint.First(err); !strings.Contains(h, tc.hint) {
				t.Errorf("hint %q: want %q in it", h, tc.hint)
			}
			if b, err := os.ReadFile(path); err != nil || string(b) != tc.text {
				t.Errorf("the refused file was changed (%v)", err)
			}
		})
	}
}

func TestIdentityIsNotARegularFile(t *testing.T) {
	t.Run("symbolic link", func(t *testing.T) {
		dir := t.TempDir()
		target := filepath.Join(t.TempDir(), "elsewhere")
		if err := os.WriteFile(target, mustIdentity(t).encodeFile(), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Symlink(target, filepath.Join(dir, "identity")); err != nil {
			t.Fatal(err)
		}

		_, _, err := LoadIdentity(dir)
		if want := "symbolic link"; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("LoadIdentity = %v, want an error that contains %q", err, want)
		}
	})

	t.Run("directory", func(t *testing.T) {
		dir := t.TempDir()
		if err := os.Mkdir(filepath.Join(dir, "identity"), 0o700); err != nil {
			t.Fatal(err)
		}

		_, _, err := LoadIdentity(dir)
		if want := "is a directory"; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("LoadIdentity = %v, want an error that contains %q", err, want)
		}
	})
}

// The test prints an identity, and values that contain one, in every format.
func TestIdentityDoesNotPrintSecrets(t *testing.T) {
	id := mustIdentity(t)
	type holder struct{ Identity *Identity }

	var out bytes.Buffer
	for _, v := range []any{id, *id, holder{id}, []*Identity{id}} {
		for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%x", "%X", "%d", "%q"} {
			fmt.Fprintf(&out, verb+"\n", v)
		}
		slog.New(slog.NewTextHandler(&out, nil)).Info("m", "v", v)
		slog.New(slog.NewJSONHandler(&out, nil)).Info("m", "v", v)
	}

	b, err := json.Marshal(holder{id})
	if err != nil || string(b) != `{"Identity":"`+id.String()+`"}` {
		t.Errorf("Marshal = %s, %v; want only the ID", b, err)
	}

	for name, secret := range map[string]Key{"seed": Key(id.signingKey.Seed()), "wireguard": id.wgPrivate, "join": id.joinPrivate} {
		for _, text := range []string{
			base64.StdEncoding.EncodeToString(secret[:])[:20], hex.EncodeToString(secret[:])[:20],
			strings.ToUpper(hex.EncodeToString(secret[:])[:20]), strings.Trim(fmt.Sprint(secret[:6]), "[]"),
			strings.Trim(fmt.Sprintf("%#v", secret[:4])[6:], "{}"),
		} {
			if i := strings.Index(out.String(), text); i >= 0 {
				t.Errorf("the %s key was printed: …%.60s…", name, out.String()[max(0, i-40):])
			}
		}
	}
}

func FuzzIdentityFile(f *testing.F) {
	id, err := NewIdentity()
	if err != nil {
		f.Fatal(err)
	}
	good := id.encodeFile()
	f.Add(good)
	f.Add(good[:len(good)/2])
	f.Add([]byte("weft-identity 1\ncheck "))
	f.Add([]byte("weft-identity 99999999999999999999\n"))

	f.Fuzz(func(t *testing.T, b []byte) {
		id, err := parseIdentity(b)
		if err == nil && !bytes.Equal(id.encodeFile(), b) {
			t.Errorf("accepted input that does not round-trip: %q", b)
		}
	})
}

func mustIdentity(t testing.TB) *Identity {
	t.Helper()
	id, err := NewIdentity()
	if err != nil {
		t.Fatal(err)
	}
	return id
}

func list(t *testing.T, dir string) []string {
	t.Helper()
	es, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, e := range es {
		out = append(out, e.Name())
	}
	return out
}
