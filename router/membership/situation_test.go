package membership

import (
	"os"
	"path/filepath"
	"testing"

	"weft/mesh"
	"weft/mesh/secret"
	"weft/peer"
)

// The stored files decide whether a launch may create a mesh, and whether it reports a lost state.
func TestResolveInEachSituation(t *testing.T) {
	whole := pfx("10.32.0.0/12")
	genesis, err := mesh.Genesis{Creator: peer.ID{1}, Nonce: 1, Range: whole, Subnet: whole}.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	some, none := []byte(`["host1"]`), []byte("null")

	for name, tt := range map[string]struct {
		genesis, targets []byte
		token, recovery  bool

		lost, mayBootstrap bool   // in a launch with a peer list
		plain              string // the result of a launch without flags
	}{
		"newcomer":               {mayBootstrap: true, plain: "creates"},
		"after a failed launch":  {genesis: genesis, targets: some, mayBootstrap: true, plain: "creates"},
		"member":                 {genesis: genesis, targets: none, token: true, recovery: true, mayBootstrap: true, plain: "starts"},
		"member without targets": {genesis: genesis, token: true, plain: "starts"},
		"joining":                {targets: some, token: true, mayBootstrap: true, plain: "starts"},
		"joining no host":        {targets: none, token: true, mayBootstrap: true, plain: "fails"},
		"lost":                   {token: true, recovery: true, lost: true, plain: "starts"},
		"lost, second attempt":   {targets: some, token: true, recovery: true, lost: true, plain: "starts"},
		"lost without peers":     {token: true, lost: true, plain: "fails"},
	} {
		t.Run(name, func(t *testing.T) {
			dir, meshSecret, _ := formerMember(t)
			for file, kept := range map[string]bool{TokenFile: tt.token, RecoveryFile: tt.recovery} {
				if kept {
					continue
				}
				if err := os.Remove(filepath.Join(dir, file)); err != nil {
					t.Fatal(err)
				}
			}
			db := memory{bucket: {keyGenesis: tt.genesis, keyTargets: tt.targets}}
			o := Options{StateDir: dir, Range: whole}

			m, err := Resolve(o, db, false)
			got := "starts"
			if err != nil {
				got = "fails"
			} else if m.Founded {
				got = "creates"
			}
			if got != tt.plain {
				t.Errorf("a plain launch %s (%v), want that it %s", got, err, tt.plain)
			}

			o.Token, o.Targets, o.Named = secret.Token{Secret: meshSecret}.Encode(), []string{"host2"}, []string{"host2"}
			m, err = Resolve(o, db, false)
			if err != nil || m.Lost != tt.lost || (m.Named != nil) != tt.mayBootstrap {
				t.Errorf("with a peer list: lost %v, bootstrap peers %q, %v", m.Lost, m.Named, err)
			}
		})
	}
}
