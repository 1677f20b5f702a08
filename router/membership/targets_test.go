package membership

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"weft/mesh/secret"
)

// numbered returns count addresses with a port, as tokens have them.
func numbered(group, count int) (out []string) {
	for i := range count {
		out = append(out, fmt.Sprintf("198.18.%d.%d:6783", group, i))
	}
	return out
}

func wantTargets(t *testing.T, m Membership, err error, count int, among ...[]string) {
	t.Helper()
	if err != nil || len(m.Targets) != count {
		t.Fatalf("the launch has %d targets and the error %v, want %d targets", len(m.Targets), err, count)
	}
	for _, target := range slices.Concat(among...) {
		if !slices.Contains(m.Targets, target) {
			t.Errorf("the target %s was dropped", target)
		}
	}
}

func TestOldTokensMakeRoom(t *testing.T) {
	dir := t.TempDir()
	db := memory{}
	s := secret.New()
	resume := func(endpoints []string, named ...string) (Membership, error) {
		token := secret.Token{Secret: s, Endpoints: endpoints}.Encode()
		return launch(t, dir, db, false, Options{Resume: true, Token: token, Targets: slices.Concat(named, endpoints), Named: named})
	}

	if _, err := resume(numbered(0, 16), "192.0.2.1:6783", "192.0.2.2"); err != nil {
		t.Fatal(err)
	}

	// The mesh saves the second host as a token has spelled it, and `weft connect` adds a third.
	named := []string{"192.0.2.1:6783", "192.0.2.2:6783", "192.0.2.3:7000"}
	if err := SaveTargets(db, append(numbered(0, 16), named...)); err != nil {
		t.Fatal(err)
	}
	if err := SaveChosen(db, named[2:]); err != nil {
		t.Fatal(err)
	}

	var m Membership
	var err error
	for i := 1; i <= 20 && err == nil; i++ {
		m, err = resume(numbered(i, 16))
	}
	wantTargets(t, m, err, maxWithOldTokens, named, numbered(19, 16), numbered(20, 16))
}

// Release 0.9.0 did not record which targets the operator had named, except those of the last launch.
func TestFullTargetsOfOlderRelease(t *testing.T) {
	dir := t.TempDir()
	db := memory{}
	first, err := launch(t, dir, db, false, Options{})
	if err != nil {
		t.Fatal(err)
	}

	named := []string{"192.0.2.1:6783", "host2", "2001:db8::1"}
	delete(db[bucket], keyChosen)
	db[bucket][keyNamed] = []byte(`["192.0.2.1:6783"]`)
	if err := SaveTargets(db, append(numbered(0, maxTargets-len(named)), named...)); err != nil {
		t.Fatal(err)
	}

	token := secret.Token{Secret: first.Secret, Endpoints: numbered(1, 2)}.Encode()
	m, err := launch(t, dir, db, false, Options{Resume: true, Token: token, Targets: numbered(1, 2)})
	wantTargets(t, m, err, maxWithOldTokens, named, numbered(1, 2))
}

func TestTooManyNamedTargets(t *testing.T) {
	dir := t.TempDir()
	db := memory{}
	s := secret.New()
	var logged strings.Builder
	resume := func(named []string) (Membership, error) {
		return launch(t, dir, db, false, Options{
			Resume:  true,
			Token:   secret.Token{Secret: s, Endpoints: numbered(1, 2)}.Encode(),
			Targets: named,
			Named:   named,
			Log:     slog.New(slog.NewTextHandler(&logged, nil)),
		})
	}

	full := numbered(0, maxTargets)
	m, err := resume(full)
	wantTargets(t, m, err, maxTargets, full)

	m, err = resume([]string{"host2"})
	wantTargets(t, m, err, maxTargets, full[:maxTargets-1], []string{"host2"})
	if !strings.Contains(logged.String(), full[maxTargets-1]) {
		t.Errorf("the log does not name the dropped target: %q", logged.String())
	}
}
