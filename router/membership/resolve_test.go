package membership

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"weft/dev/testenv"
	"weft/mesh"
	"weft/mesh/secret"
	"weft/peer"
)

// memory is an in-memory state file.
type memory map[string]map[string][]byte

func (m memory) Load(bucket string) (map[string][]byte, error) { return m[bucket], nil }

func (m memory) Apply(bucket string, put map[string][]byte, del []string) error {
	if m[bucket] == nil {
		m[bucket] = map[string][]byte{}
	}
	maps.Copy(m[bucket], put)
	for _, k := range del {
		delete(m[bucket], k)
	}
	return nil
}

const testPassword = "four random words together"

// launch resolves and commits a membership in dir.
func launch(t *testing.T, dir string, db mesh.Store, crashed bool, o Options) (Membership, error) {
	t.Helper()
	o.StateDir, o.RunDir = dir, dir
	o.DefaultRange, o.CheckRange = pfx("10.32.0.0/12"), func(netip.Prefix) error { return nil }
	m, err := Resolve(o, db, crashed)
	if err != nil {
		return m, err
	}
	if m.Founded {
		m.Genesis.Creator = peer.ID{1}
	}
	return m, m.Commit(dir, db)
}

func TestLaunchWithoutPeersCreatesMeshOnce(t *testing.T) {
	dir := t.TempDir()
	db := memory{}
	first, err := launch(t, dir, db, false, Options{Range: pfx("10.96.0.0/16"), RangeSet: true})
	if err != nil {
		t.Fatalf("the first launch: %v", err)
	}

	t.Run("first launch", func(t *testing.T) {
		if !first.Founded {
			t.Error("Founded = false, want true")
		}
		if want := (peer.ID{1}); first.Genesis.Creator != want {
			t.Errorf("Founder = %v, want %v", first.Genesis.Creator, want)
		}
		if want := pfx("10.96.0.0/16"); first.Genesis.Range != want {
			t.Errorf("Range = %v, want %v", first.Genesis.Range, want)
		}
	})

	t.Run("second launch", func(t *testing.T) {
		again, err := launch(t, dir, db, false, Options{})
		if err != nil {
			t.Fatalf("launch: %v", err)
		}
		if again.Founded {
			t.Error("Founded = true, want false")
		}
		if !again.Genesis.Equal(first.Genesis) {
			t.Errorf("Founding = %+v, want %+v", again.Genesis, first.Genesis)
		}
		if !again.Secret.Equal(first.Secret) {
			t.Error("the secret has changed")
		}
	})

	t.Run("token file", func(t *testing.T) {
		fi, err := os.Stat(filepath.Join(dir, TokenFile))
		if err != nil {
			t.Fatalf("Stat: %v", err)
		}
		if got := fi.Mode().Perm(); got != 0o600 {
			t.Errorf("mode = %#o, want 0600", got)
		}
	})

	t.Run("another range", func(t *testing.T) {
		_, err := launch(t, dir, db, false, Options{Range: pfx("10.97.0.0/16"), RangeSet: true})
		if want := "10.96.0.0/16"; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("launch = %v, want an error that contains %q", err, want)
		}
	})

	t.Run("another mesh's token", func(t *testing.T) {
		token := secret.Token{Secret: secret.New(), Endpoints: []string{"h"}}
		_, err := launch(t, dir, db, false, Options{Token: token.Encode()})
		if want := "belongs to mesh"; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("launch = %v, want an error that contains %q", err, want)
		}
	})
}

// A token without its state is the remnant of a member. Its mesh is not created again, and no new
// mesh overwrites the token.
func TestLostStateDoesNotCreateMesh(t *testing.T) {
	testenv.Slow(t)
	for _, o := range []Options{{}, {Password: testPassword}} {
		dir := t.TempDir()
		first, err := launch(t, dir, memory{}, false, o)
		if err != nil {
			t.Fatal(err)
		}

		for _, again := range []Options{{}, {Resume: true}, {Password: testPassword}} {
			for _, crashed := range []bool{false, true} {
				if _, err := launch(t, dir, memory{}, crashed, again); err == nil || !strings.Contains(err.Error(), "this host belongs to mesh "+first.Secret.MeshID().String()) {
					t.Errorf("launch with %+v, crashed %v, returned %v; want an error that names the mesh",
						again, crashed, err)
				}
			}
		}
		if kept, err := readToken(dir); err != nil || !kept.Equal(first.Secret) {
			t.Errorf("the token is another one: %v", err)
		}

		o.Targets = []string{"h"}
		if m, err := launch(t, dir, memory{}, false, o); err != nil || m.Founded || !m.Secret.Equal(first.Secret) {
			t.Errorf("with a host to learn from: founded %v, %v", m.Founded, err)
		}
	}
}

// The subtests are steps, each of which starts from the state that the earlier ones left.
func TestLaunchWithPeersDoesNotCreateMesh(t *testing.T) {
	dir := t.TempDir()
	db := memory{}
	const givenPeer, tokenPeer = "h", "192.0.2.1:6783"
	wrongSecret, rightSecret := secret.New(), secret.New()
	withToken := func(s secret.Secret) Options {
		token := secret.Token{Secret: s, Endpoints: []string{tokenPeer}}
		return Options{Token: token.Encode(), Targets: []string{givenPeer}}
	}

	for _, step := range []struct {
		name       string
		opts       Options
		crashed    bool
		wantSecret secret.Secret
		wantErr    string
	}{
		{name: "peer without a secret", opts: Options{Targets: []string{givenPeer}}, wantErr: "requires its secret"},
		{name: "wrong token", opts: withToken(wrongSecret), wantSecret: wrongSecret},
		{name: "corrected token", opts: withToken(rightSecret), wantSecret: rightSecret},
		{name: "after a crash", crashed: true, wantSecret: rightSecret},
		{name: "resume", opts: Options{Resume: true}, wantSecret: rightSecret},
		{
			// With no host to join, this launch would create a second mesh.
			name:    "token without hosts",
			opts:    Options{Token: secret.Token{Secret: rightSecret}.Encode()},
			wantErr: "contains no host",
		},
	} {
		t.Run(step.name, func(t *testing.T) {
			got, err := launch(t, dir, db, step.crashed, step.opts)
			if step.wantErr != "" {
				if err == nil || !strings.Contains(err.Error(), step.wantErr) {
					t.Errorf("launch = %v, want an error that contains %q", err, step.wantErr)
				}
				return
			}
			if err != nil {
				t.Fatalf("launch: %v", err)
			}

			if got.Founded {
				t.Error("Founded = true, want false")
			}
			if !got.Genesis.IsZero() {
				t.Errorf("Founding = %+v, want zero", got.Genesis)
			}
			if !got.Secret.Equal(step.wantSecret) {
				t.Errorf("got the secret of mesh %v, want %v", got.Secret.MeshID(), step.wantSecret.MeshID())
			}
			if want := []string{givenPeer, tokenPeer}; !slices.Equal(got.Targets, want) {
				t.Errorf("Targets = %v, want %v", got.Targets, want)
			}
		})
	}
}

// Hosts with a peer list create a mesh automatically (mesh/bootstrap.go), even after restarts that omit the list, but
// not if a member has lost its state file. A host that has waited in vain creates the mesh with its password.
// The subtests are steps, each of which starts from the state that the earlier ones left.
func TestBootstrapPeersSurviveRestarts(t *testing.T) {
	testenv.Slow(t)
	dir := t.TempDir()
	db := memory{}
	line := []string{"host1", "host2"}
	all := Options{Password: testPassword, Targets: line, Named: line}

	for _, step := range []struct {
		name string
		opts Options
	}{
		{"first launch", all},
		{"no options", Options{}},
		{"resume", Options{Resume: true}},
		{"same options", all},
	} {
		for _, crashed := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, crashed=%v", step.name, crashed), func(t *testing.T) {
				got, err := launch(t, dir, db, crashed, step.opts)
				if err != nil {
					t.Fatalf("launch: %v", err)
				}
				if got.Founded {
					t.Error("Founded = true, want false")
				}
				if !slices.Equal(got.Named, line) {
					t.Errorf("Named = %v, want %v", got.Named, line)
				}
			})
		}
	}

	t.Run("without the state file", func(t *testing.T) {
		got, err := launch(t, dir, memory{}, false, all)
		if err != nil {
			t.Fatalf("launch: %v", err)
		}
		if len(got.Named) != 0 {
			t.Errorf("Named = %+v, want none", got.Named)
		}
		if len(got.Targets) != 2 {
			t.Errorf("Targets = %+v, want 2", got.Targets)
		}
	})

	t.Run("waiting host creates the mesh", func(t *testing.T) {
		first, err := launch(t, dir, db, false, Options{Password: testPassword})
		if err != nil {
			t.Fatalf("launch without peers: %v", err)
		}
		if !first.Founded {
			t.Fatal("Founded = false without peers, want true")
		}

		again, err := launch(t, dir, db, false, all)
		if err != nil {
			t.Fatalf("launch with the peers again: %v", err)
		}
		if again.Founded {
			t.Error("Founded = true with the peers again, want false")
		}
		if again.Genesis != first.Genesis {
			t.Errorf("Founding = %v, want %v", again.Genesis, first.Genesis)
		}
	})
}

// The ring's initialization mode only needs to be given once.
func TestLaunchWithoutInitKeepsStoredMode(t *testing.T) {
	dir := t.TempDir()
	db := memory{}
	for _, c := range []struct{ said, is string }{{"seed=a,b", "seed=a,b"}, {"", "seed=a,b"}, {"consensus", "consensus"}, {"", "consensus"}} {
		if m, err := launch(t, dir, db, false, Options{Init: c.said}); err != nil || m.Init != c.is {
			t.Errorf("launch with mode %q = %+v, %v; want %q", c.said, m, err, c.is)
		}
	}
}

func TestPasswordCreatesAndJoinsTheSameMesh(t *testing.T) {
	a, err := launch(t, t.TempDir(), memory{}, false, Options{Password: testPassword})
	if err != nil || !a.Founded {
		t.Fatal(err)
	}

	b, err := launch(t, t.TempDir(), memory{}, false, Options{Password: testPassword, Targets: []string{"h"}})
	if err != nil || b.Founded || b.Secret.MeshID() != a.Secret.MeshID() {
		t.Errorf("launch with a peer = %+v, %v; want it to join the first host's mesh", b, err)
	}

	_, err = launch(t, t.TempDir(), memory{}, false, Options{Password: "123456"})
	var e interface{ Hint() string }
	if !errors.As(err, &e) || e.Hint() == "" {
		t.Errorf("a weak password returned %v, want an error with a hint", err)
	}
}

// A member of a mesh whose password was read including its quotes still starts with the same file, even if the text
// between the quotes would be rejected as weak.
func TestMemberKeepsItsLiteralPassword(t *testing.T) {
	testenv.Slow(t)
	dir := t.TempDir()
	db := memory{}
	first, err := launch(t, dir, db, false, Options{Password: `"plum-otter"` + " "})
	if err != nil {
		t.Fatal(err)
	}

	again, err := launch(t, dir, db, false, Options{Password: "plum-otter", LiteralPassword: `"plum-otter"` + " "})
	if err != nil || again.Founded || !again.Secret.Equal(first.Secret) {
		t.Errorf("the second launch: founded %v, %v; want the existing mesh", again.Founded, err)
	}

	if _, err := launch(t, dir, db, false, Options{Password: testPassword, LiteralPassword: testPassword + " "}); err == nil || !strings.Contains(err.Error(), "belongs to mesh") {
		t.Errorf("a launch with another password returned %v, want \"belongs to mesh\"", err)
	}
}

func TestCorruptTokenFileIsNotReplaced(t *testing.T) {
	dir := t.TempDir()
	db := memory{}
	if _, err := launch(t, dir, db, false, Options{}); err != nil {
		t.Fatal(err)
	}

	path := filepath.Join(dir, TokenFile)
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	b[20] ^= 1
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}

	if _, err := launch(t, dir, db, false, Options{}); err == nil || strings.Contains(err.Error(), string(b[10:20])) {
		t.Errorf("a corrupt token returned %v, want an error that does not quote it", err)
	}
	if now, _ := os.ReadFile(path); string(now) != string(b) {
		t.Error("the damaged file was replaced")
	}
}

func pfx(s string) netip.Prefix { return netip.MustParsePrefix(s) }
