package membership

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"weft/mesh"
	"weft/mesh/secret"
	"weft/peer"
)

// hostIn returns the state of a host in a situation. Its last launch, if it is stored, has named the host "stored". Its
// recovery file, if it has one, lists the target "own" and the peer 192.0.2.1:6783.
func hostIn(t *testing.T, s situation) (dir string, db memory, meshSecret secret.Secret) {
	t.Helper()
	whole := pfx("10.32.0.0/12")
	genesis, err := mesh.Genesis{Creator: peer.ID{1}, Nonce: 1, Range: whole, Subnet: whole}.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	stored := []byte(`["stored"]`)
	values := map[situation]map[string][]byte{
		member:        {keyGenesis: genesis, keyTargets: stored, keyNamed: stored},
		corruptMember: {keyGenesis: genesis, keyNamed: stored},
		joining:       {keyTargets: stored, keyNamed: stored},
		joiningNoHost: {keyTargets: []byte("null")},
	}[s]

	dir, meshSecret, _ = formerMember(t)
	for file, kept := range map[string]bool{TokenFile: s != newcomer, RecoveryFile: s == lostWithPeers} {
		if kept {
			continue
		}
		if err := os.Remove(filepath.Join(dir, file)); err != nil {
			t.Fatal(err)
		}
	}
	return dir, memory{bucket: values}, meshSecret
}

// The cases are those in the comments of Resolve, launchTargets and bootstrapPeers.
func TestResolveCases(t *testing.T) {
	const ownToken, otherToken, emptyToken = "own", "other", "empty"
	named := []string{"named"}
	for _, tc := range []struct {
		name    string
		host    situation
		opts    Options // Token is one of the constants above
		crashed bool
		want    string // the action, the targets and the bootstrap peers; or a part of the error
	}{
		{"member", member, Options{}, false, "resumes [] [stored]"},
		{"member that resumes", member, Options{Resume: true}, false, "resumes [stored] [stored]"},
		{"member after a crash", member, Options{Targets: named, Named: named}, true, "resumes [named stored] [named]"},
		{"member with its token", member, Options{Token: ownToken}, false, "resumes [token:1] [stored]"},
		{"member with another token", member, Options{Token: otherToken}, false, "the given secret is for mesh"},
		{"member with another range", member, Options{Range: pfx("10.0.0.0/16"), RangeSet: true}, false, "differs from the range"},
		{"corrupt member", corruptMember, Options{Targets: named, Named: named}, false, "resumes [named] []"},

		{"newcomer", newcomer, Options{}, false, "creates [] []"},
		{"newcomer that resumes", newcomer, Options{Resume: true}, false, "there is no mesh to resume"},
		{"newcomer without a secret", newcomer, Options{Targets: named}, false, "requires its secret"},
		{"newcomer with an empty token", newcomer, Options{Token: emptyToken}, false, "contains no host"},
		{"newcomer with a token", newcomer, Options{Token: otherToken, Targets: named, Named: named}, false, "joins another mesh [named token:1] [named]"},
		{"newcomer without discovery", newcomer, Options{Token: otherToken, Targets: named, Named: named, NoDiscovery: true}, false, "joins another mesh [named] [named]"},

		{"joining", joining, Options{}, false, "joins [stored] [stored]"},
		{"joining a new target", joining, Options{Targets: named, Named: named}, false, "joins [named] [named]"},
		{"joining with another token", joining, Options{Token: otherToken}, false, "joins another mesh [token:1] [stored]"},
		{"joining with an empty token", joining, Options{Token: emptyToken}, false, "contains no host"},
		{"joining no host", joiningNoHost, Options{}, false, "its state file is gone"},

		{"lost", lostWithPeers, Options{}, false, "recovers [own 192.0.2.1:6783] []"},
		{"lost, with a named host", lostWithPeers, Options{Targets: named, Named: named}, false, "recovers [named] []"},
		{"lost, with another token", lostWithPeers, Options{Token: otherToken, Resume: true}, false, "joins another mesh [token:1] []"},
		{"lost without peers", lostWithoutPeers, Options{Resume: true}, false, "its state file is gone"},
		{"lost without peers, with its token", lostWithoutPeers, Options{Token: ownToken}, false, "recovers [token:1] []"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			dir, db, meshSecret := hostIn(t, tc.host)
			opts := tc.opts
			opts.StateDir = dir
			if !opts.RangeSet {
				opts.Range = pfx("10.32.0.0/12")
			}
			opts.Token = map[string]secret.Token{
				ownToken:   {Secret: meshSecret, Endpoints: []string{"token:1"}},
				otherToken: {Secret: secret.New(), Endpoints: []string{"token:1"}},
				emptyToken: {Secret: meshSecret},
			}[opts.Token].Encode()

			m, err := Resolve(opts, db, tc.crashed)
			got := fmt.Sprint(err)
			if err == nil {
				got = fmt.Sprint(actionOf(m, meshSecret), " ", m.Targets, " ", m.Named)
			}
			if !strings.Contains(got, tc.want) {
				t.Errorf("got %q, want %q", got, tc.want)
			}
			if m.Newcomer != (tc.host == newcomer) {
				t.Errorf("Newcomer = %v", m.Newcomer)
			}
		})
	}
}

func actionOf(m Membership, stored secret.Secret) string {
	switch {
	case m.Founded:
		return "creates"
	case m.Lost:
		return "recovers"
	case !m.Secret.Equal(stored):
		return "joins another mesh"
	case m.Genesis.IsZero():
		return "joins"
	}
	return "resumes"
}
