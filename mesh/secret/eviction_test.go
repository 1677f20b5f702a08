package secret

import (
	"fmt"
	"testing"

	"weft/peer"
)

// A host that has its secret only from a token must not pass it on as a former one, since its members are out of date.
// An eviction prints without its signature.
func TestEvictingDropsAProvisionalSecret(t *testing.T) {
	author, err := peer.NewIdentity()
	if err != nil {
		t.Fatal(err)
	}
	token, victim := Keyring{Number: 3, Current: New()}, peer.ID{1}
	for provisional, k := range map[bool]Keyring{true: token, false: token.With(author.ID())} {
		next, err := k.Evict(author, []peer.ID{author.ID()}, []peer.ID{victim})
		if err != nil || next.Includes(token) == provisional {
			t.Fatalf("provisional %t: %v, or the token's secret is kept: %t", provisional, err, next.Includes(token))
		}
		if got, want := fmt.Sprintf("%#v", next.Evictions[0]), fmt.Sprint(victim, " by ", author.ID()); got != want {
			t.Errorf("printed %q, want %q", got, want)
		}
	}
}
