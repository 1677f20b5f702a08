package secret

import (
	"slices"
	"testing"

	"weft/peer"
)

// The cases are those in the comments of Reconcile, chooseSecret and mergeMembers.
func TestReconcileCases(t *testing.T) {
	hosts, ids := newHolders(t, 7)
	self, other, x, y, z := hosts[0], hosts[1], hosts[2], hosts[3], hosts[4]
	onlyOurs, onlyTheirs := ids[5], ids[6]
	here := append(slices.Clone(ids[:5]), onlyOurs)
	there := append(slices.Clone(ids[:5]), onlyTheirs)

	rotate := func(k Keyring, members []peer.ID, times int) Keyring {
		for range times {
			k = k.Replace(members, nil)
		}
		return k
	}
	evict := func(k Keyring, members []peer.ID, author, victim *holder) Keyring {
		k, err := k.Evict(author.Identity, members, []peer.ID{victim.ID()})
		if err != nil {
			t.Fatal(err)
		}
		return k
	}
	fromToken := func(k Keyring) Keyring { return Keyring{}.WithToken(self.ID(), k, here) }

	// The number is how often the secret was rotated.
	var none Keyring
	ours1, ours2 := rotate(none, here, 1), rotate(none, here, 2)
	theirs1, theirs2 := rotate(none, there, 1), rotate(none, there, 2)
	withoutX := evict(none, here, self, x)
	byX := evict(none, there, x, y)
	farAhead := theirs1
	farAhead.Number += 2 * maxNumberJump

	for _, tc := range []struct {
		name         string
		ours, theirs Keyring
		passive      bool

		secret   string // whose secret results; "ours, replacing theirs" if theirs is listed as a former one
		members  string // whose extra member remains
		rejected int
	}{
		{name: "never rotated", ours: ours1, theirs: none, secret: "ours, replacing theirs", members: "ours"},
		{name: "implausibly far ahead", ours: ours1, theirs: farAhead, secret: "ours", members: "ours"},
		{name: "evicts this host", ours: ours1, theirs: evict(theirs1, there, other, self), secret: "ours", members: "ours"},
		{name: "token, and theirs is behind", ours: fromToken(ours2), theirs: theirs1, secret: "ours", members: "ours"},
		{name: "token, and a rejected eviction", ours: withoutX.WithToken(self.ID(), ours2, here), theirs: rotate(byX, there, 2), secret: "ours", members: "ours", rejected: 1},
		{name: "a rejected eviction", ours: withoutX, theirs: byX, secret: "ours", members: "ours", rejected: 1},
		{name: "a rejected eviction and a new one", ours: withoutX, theirs: evict(byX, there, other, z), secret: "new", members: "neither", rejected: 1},

		{name: "same secret", ours: ours1, theirs: ours1.With(onlyTheirs), secret: "the same", members: "both"},
		{name: "same secret as the token", ours: fromToken(theirs1), theirs: theirs1, secret: "the same", members: "theirs"},
		{name: "successor", ours: ours1, theirs: rotate(ours1, there, 1), secret: "theirs", members: "theirs"},
		{name: "higher than the token", ours: fromToken(ours1), theirs: theirs2, secret: "theirs", members: "theirs"},
		{name: "higher, with a new eviction", ours: ours1, theirs: evict(theirs1, there, other, x), secret: "theirs", members: "theirs"},
		{name: "lower, with a new eviction", ours: ours2, theirs: evict(none, there, other, x), secret: "new, replacing theirs", members: "theirs"},
		{name: "successor that lacks an eviction", ours: withoutX, theirs: none.Replace(there, nil, withoutX), secret: "new, replacing theirs", members: "ours"},
		{name: "higher, on a passive host", ours: ours1, theirs: theirs2, passive: true, secret: "new, replacing theirs", members: "both"},
		{name: "predecessor", ours: rotate(theirs1, here, 1), theirs: theirs1, secret: "ours, replacing theirs", members: "ours"},
		{name: "lower", ours: ours2, theirs: theirs1, secret: "ours, replacing theirs", members: "both"},
		{name: "higher", ours: ours1, theirs: theirs2, secret: "ours", members: "both"},
		{name: "higher, but lacks an eviction", ours: withoutX, theirs: theirs2, secret: "ours", members: "ours"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got, rejected := tc.ours.Reconcile(self.ID(), tc.theirs, tc.passive)

			if secret := originOfSecret(got, tc.ours, tc.theirs); secret != tc.secret {
				t.Errorf("the secret is %q, want %q", secret, tc.secret)
			}
			members := map[[2]bool]string{
				{false, false}: "neither",
				{true, false}:  "ours",
				{false, true}:  "theirs",
				{true, true}:   "both",
			}[[2]bool{got.IsMember(onlyOurs), got.IsMember(onlyTheirs)}]
			if members != tc.members {
				t.Errorf("the extra members are %q, want %q", members, tc.members)
			}
			if len(rejected) != tc.rejected {
				t.Errorf("rejected %v, want %d evictions", rejected, tc.rejected)
			}
		})
	}
}

func originOfSecret(merged, ours, theirs Keyring) string {
	isOurs, isTheirs := merged.Current.Equal(ours.Current), merged.Current.Equal(theirs.Current)
	origin := "new"
	switch {
	case isOurs && isTheirs:
		return "the same"
	case isTheirs:
		return "theirs"
	case isOurs:
		origin = "ours"
	}

	if merged.Includes(theirs) {
		origin += ", replacing theirs"
	}
	return origin
}
