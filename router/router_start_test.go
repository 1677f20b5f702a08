package router

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"weft/dev/testenv"
	"weft/mesh/secret"
)

// A failed launch removes the files that it wrote, and none that existed before.
func TestFailedLaunchRemovesOnlyItsOwnFiles(t *testing.T) {
	testenv.NeedRoot(t)
	left := func(before ...string) []string {
		t.Helper()
		state, run := t.TempDir(), t.TempDir()
		for _, f := range before {
			if err := os.WriteFile(filepath.Join(state, f), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}

		if _, err := New(Options{StateDir: state, RunDir: run, Token: "weft1-nonsense"}); err == nil {
			t.Fatal("a launch with a token that is none was a success")
		}
		var names []string
		found, err := os.ReadDir(state)
		if err != nil && !os.IsNotExist(err) {
			t.Fatal(err)
		}
		for _, f := range found {
			names = append(names, f.Name())
		}
		return names
	}

	if got := left(); len(got) > 0 {
		t.Errorf("the first launch of a host left %q", got)
	}

	for _, f := range []string{"state.db", "token"} {
		if got := left(f); !slices.Contains(got, f) {
			t.Errorf("a failed launch removed a %s that it had found: %q are left", f, got)
		}
	}
}

// A launch that ends before the router runs, because the API's port is in use or it is interrupted, leaves nothing
// behind. Leftovers of an earlier launch that have no token do not block the next one.
func TestFailedLaunchDoesNotBlockTheNext(t *testing.T) {
	testenv.NeedRoot(t)
	state := filepath.Join(t.TempDir(), "weft")
	begin := func(o Options) *Router {
		t.Helper()
		o.StateDir, o.RunDir, o.NoDNS, o.Range, o.RangeSet = state, t.TempDir(), true, pfx("10.96.0.0/16"), true
		r, err := New(o)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = r.Close() })
		return r
	}
	end := func(r *Router) {
		t.Helper()
		if err := r.Close(); err != nil {
			t.Fatal(err)
		}
	}

	end(begin(Options{}))
	if _, err := os.Stat(state); !os.IsNotExist(err) {
		t.Fatalf("it has left its state: %v", err)
	}

	r := begin(Options{})
	// The state stays, as if the router had been killed before its cleanup.
	r.Keep()
	end(r)
	left := r.identity.ID()

	// This launch creates another mesh.
	r = begin(Options{})
	if r.identity.ID() != left || !r.member.Founded || r.mesh.State().Genesis != r.member.Genesis {
		t.Errorf("%v has founded %v, its log says %v", r.identity, r.member.Genesis, r.mesh.State().Genesis)
	}
	if err := r.member.Commit(r.opts.StateDir, r.db); err != nil {
		t.Fatal(err)
	}
	end(r)

	// This launch joins a mesh.
	token := secret.Token{Secret: secret.New(), Endpoints: []string{"192.0.2.1:6783"}}.Encode()
	r = begin(Options{Token: token})
	if r.identity.ID() != left || !r.mesh.State().Genesis.IsZero() {
		t.Errorf("a newcomer is of the mesh %v", r.mesh.State().Genesis)
	}
	if err := r.member.Commit(r.opts.StateDir, r.db); err != nil {
		t.Fatal(err)
	}
	r.Keep()
	end(r)

	r = begin(Options{})
	if !slices.Equal(r.member.Targets, []string{"192.0.2.1:6783"}) {
		t.Errorf("a launch that was a success is forgotten: %+v", r.member)
	}
}

func TestLaunchNamesReplacedIdentity(t *testing.T) {
	testenv.NeedRoot(t)
	state := t.TempDir()
	warns := func() bool {
		t.Helper()
		r, err := New(Options{StateDir: state, RunDir: t.TempDir(), NoDNS: true, Range: pfx("10.96.0.0/16"), RangeSet: true})
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()

		r.Keep()
		if err := r.member.Commit(state, r.db); err != nil {
			t.Fatal(err)
		}
		return slices.Contains(r.reporter.startWarnings(), "warning: "+identityReplaced)
	}

	for _, launch := range []string{"first", "second"} {
		if warns() {
			t.Errorf("the %s launch of a host warns of a new identity", launch)
		}
	}
	if err := os.Remove(filepath.Join(state, "identity")); err != nil {
		t.Fatal(err)
	}
	if !warns() {
		t.Error("the launch that replaces the identity does not say so")
	}
}

// systemd reports a router as started while its launch still waits for Docker, so `weft stop` can come before Keep.
func TestEarlyStopKeepsOnlyAMember(t *testing.T) {
	testenv.NeedRoot(t)
	token := secret.Token{Secret: secret.New(), Endpoints: []string{"192.0.2.1:6783"}}.Encode()

	for _, tc := range []struct {
		name, token  string
		wantIdentity bool
	}{
		{"a member of a mesh", "", true},
		{"a host that has not joined yet", token, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			state := t.TempDir()
			r, err := New(Options{StateDir: state, RunDir: t.TempDir(), Token: tc.token, NoDNS: true, Range: pfx("10.96.0.0/16"), RangeSet: true})
			if err != nil {
				t.Fatal(err)
			}

			// The rest of a stop would change this machine's network.
			r.exit.stopBegun.Store(true)
			if err := r.Close(); err != nil {
				t.Fatal(err)
			}
			if _, err := os.Stat(filepath.Join(state, "identity")); (err == nil) != tc.wantIdentity {
				t.Errorf("looking for the identity: %v; want it kept: %t", err, tc.wantIdentity)
			}
		})
	}
}
