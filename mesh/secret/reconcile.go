package secret

import (
	"bytes"
	"crypto/ed25519"
	"crypto/hmac"
	"slices"

	"weft/peer"
)

// IsProvisional reports whether host self has the current secret only from a token. Its members are
// then those from before that secret and may include evicted hosts, so the keyring must not be shared.
func (k Keyring) IsProvisional(self peer.ID) bool { return k.Number > 0 && !k.IsMember(self) }

// WithToken returns the provisional keyring of host self for the secret of a token, or k if that secret
// is not newer. members stay admitted until Reconcile learns the current ones.
func (k Keyring) WithToken(self peer.ID, token Keyring, members []peer.ID) Keyring {
	if token.Number == 0 || token.Number < k.Number || k.Includes(token) {
		return k
	}

	// Former is shared later, and a provisional secret was never confirmed.
	if k.IsProvisional(self) {
		k.Current = Secret{}
	}
	k.Former = appendFormer(k.Former, token.Current, k.Current)
	k.Number, k.Current = token.Number, token.Current
	return k.With(members...).Without(self)
}

// Includes reports whether o's current secret is the current or a former secret of k.
func (k Keyring) Includes(o Keyring) bool {
	return o.Number == 0 || k.Current.Equal(o.Current) || k.hasFormer(o.Current)
}

// IsFormerProof reports whether a host's proof for secret number was made with a replaced secret.
func (k Keyring) IsFormerProof(identity ed25519.PublicKey, number uint32, proof []byte) bool {
	for _, s := range slices.Backward(k.Former) {
		if hmac.Equal(proof, Keyring{Number: number, Current: s}.Proof(identity)) {
			return true
		}
	}
	return false
}

// Reconcile returns the keyring of host self after another member has shown its keyring theirs. The two may have
// diverged, as when both sides of a partition rotate the secret or evict a host. passive means that the other host
// never resolves concurrent secrets itself, as in release 0.2.0.
//
// Evictions only accumulate, and the resulting secret is one that no evicted host has seen: the higher ranking of the
// two if its keyring had all the evictions, and a new one otherwise.
//
// rejected are their evictions whose authors are not trusted here. While there are any, their secrets and members are
// not taken, because this host would share them with hosts that they have evicted.
func (k Keyring) Reconcile(self peer.ID, theirs Keyring, passive bool) (_ Keyring, rejected []Eviction) {
	// Ignore a keyring that was never rotated, has an implausible number, or evicts this host.
	tooFarAhead := theirs.Number > k.Number && theirs.Number-k.Number > maxNumberJump
	if theirs.Number == 0 || tooFarAhead || theirs.upholdsEviction(self) {
		return k, nil
	}

	// First merge the evictions. withEvictions without arguments only fills in those that an old format omits.
	k, theirs = k.withEvictions(), theirs.withEvictions()
	accepted, rejected := k.judgeEvictions(theirs)
	// If an accepted eviction is news to k, the evicted host may know k's secret, which therefore cannot stay.
	hasNewEviction := slices.ContainsFunc(accepted, func(e Eviction) bool { return !k.accountsFor(e, theirs) })
	merged := k.withEvictions(accepted...)
	// An eviction stops spreading if theirs lacks it, and shows that its author had been excluded.
	merged.markDisputed(k, theirs, hasNewEviction)
	// Keep only the members that theirs lists. The others may be the evicted host under another identity.
	if hasNewEviction {
		merged.Members = theirs.keepKnown(merged.Members)
	}

	// Then choose the secret. Theirs is behind if it has never had k's secret, and has not been rotated more often.
	theirsIsBehind := !theirs.Includes(k) && theirs.Number <= k.Number
	switch provisional := k.IsProvisional(self); {
	// This host has its secret only from a join token, and keeps it until a member shows a keyring that is neither
	// behind nor in conflict.
	case provisional && (len(rejected) > 0 || theirsIsBehind):
	// The secret must change, but theirs cannot be taken, so this host creates one.
	case len(rejected) > 0 && hasNewEviction:
		merged = merged.Replace(append(merged.Members, self), nil)
	case len(rejected) == 0:
		merged = merged.chooseSecret(theirs, hasNewEviction, provisional, passive).With(self)
	}

	// An oversized keyring could not be loaded again, so k stays, and the evictions of further hosts count as rejected.
	if len(merged.Evictions) > MaxEvictions || len(merged.Encode()) > maxKeyring {
		return k, slices.Concat(
			rejected,
			slices.DeleteFunc(accepted, func(e Eviction) bool { return k.HasEvicted(e.Host) }),
		)
	}
	return merged, rejected
}

// judgeEvictions divides the undisputed evictions of theirs that k lacks into those that count and those that do not.
// An unknown author counts only if theirs has all evictions of k: otherwise an evicted host may have invented it.
func (k Keyring) judgeEvictions(theirs Keyring) (accepted, rejected []Eviction) {
	informed := theirs.accountsForAll(k)
	for _, e := range theirs.Evictions {
		by := e.By()
		redundant := !e.isSigned() && k.upholdsEviction(e.Host)
		switch {
		case e.Disputed || slices.Contains(k.EvictionsOf(e.Host), e) || redundant:
		case !k.HasEvicted(by) && (informed || k.IsMember(by)):
			accepted = append(accepted, e)
		case !k.accountsFor(e, theirs):
			rejected = append(rejected, e)
		}
	}
	return accepted, rejected
}

// markDisputed marks an eviction as disputed if theirs lacks it and its author is excluded: both keyrings have evicted
// the author, or theirs has brought a new eviction and does not list the author at all. before is k without the
// evictions accepted from theirs.
func (k *Keyring) markDisputed(before, theirs Keyring, hasNewEviction bool) {
	for i, e := range k.Evictions {
		by := e.By()
		evictedByBoth := theirs.HasEvicted(by) && k.HasEvicted(by)
		unlisted := hasNewEviction && !theirs.isOrWasMember(by)
		excluded := evictedByBoth || unlisted
		if excluded && !theirs.accountsFor(e, before) {
			k.Evictions[i].Disputed = true
		}
	}
}

// chooseSecret chooses the secret and the members after k has taken all evictions of theirs. hasNewEviction means that
// one of those was new, so that an evicted host may know k's secret. provisional means that k's secret comes from a
// token, and passive that the other host never resolves concurrent secrets itself.
func (k Keyring) chooseSecret(theirs Keyring, hasNewEviction, provisional, passive bool) Keyring {
	// If their keyring is safe, no evicted host knows its secret or has chosen its members.
	safe := theirs.accountsForAll(k)
	same := k.Current.Equal(theirs.Current)
	includesOurs := theirs.Includes(k)
	replacedHere := k.hasFormer(theirs.Current)
	// Both hosts must rank concurrent secrets alike, so the bytes decide between equal numbers.
	winsTie := theirs.Number == k.Number && bytes.Compare(theirs.Current.Bytes(), k.Current.Bytes()) > 0
	ahead := theirs.Number > k.Number || winsTie

	// The mesh has moved on without the token's secret, which stays unshared.
	if provisional && !includesOurs {
		k.Current = Secret{}
	}
	succeeds := includesOurs && ahead
	if safe && (provisional || succeeds) {
		// Hosts that joined here with a replaced secret do not belong to the mesh.
		k.Members = theirs.keepKnown(k.Members)
	}
	if safe && (ahead || !replacedHere) {
		k = k.With(theirs.Members...).withEvictions()
	}

	adopts := ahead && (includesOurs || hasNewEviction || provisional)
	yields := ahead && (includesOurs || passive)
	switch {
	case safe && (same || adopts):
		// Take their secret.
		k.Former = appendFormer(theirs.Former, theirs.Current, append(slices.Clone(k.Former), k.Current)...)
		k.Number, k.Current = max(k.Number, theirs.Number), theirs.Current
	case hasNewEviction || provisional || yields:
		// Their secret cannot be taken, and this one cannot stay, so create one that replaces both.
		k = k.Replace(k.Members, nil, theirs)
	case !ahead: // they adopt this secret once they find their own among the former ones
		k.Former = appendFormer(k.Former, k.Current, append(slices.Clone(theirs.Former), theirs.Current)...)
	}
	return k
}

func (k Keyring) isOrWasMember(id peer.ID) bool { return k.IsMember(id) || k.HasEvicted(id) }

// keepKnown returns those of ids that are members of k, or evicted from it.
func (k Keyring) keepKnown(ids []peer.ID) []peer.ID {
	return slices.DeleteFunc(slices.Clone(ids), func(id peer.ID) bool { return !k.isOrWasMember(id) })
}

// upholdsEviction reports whether a host has an undisputed eviction.
func (k Keyring) upholdsEviction(id peer.ID) bool { return k.HasEvicted(id) && !k.IsDisputed(id) }

// accountsFor reports whether k already accounts for e, an eviction in keyring from. Naming the host is
// not enough, since an evicted host can name itself: k needs the signature, or a secret made after it.
func (k Keyring) accountsFor(e Eviction, from Keyring) bool {
	if slices.Contains(k.EvictionsOf(e.Host), e) {
		return true
	}
	return k.upholdsEviction(e.Host) && (!e.isSigned() || k.Includes(from))
}

func (k Keyring) accountsForAll(o Keyring) bool {
	return !slices.ContainsFunc(o.Evictions, func(e Eviction) bool { return !e.Disputed && !k.accountsFor(e, o) })
}

// maxFormer is the number of replaced secrets that a keyring remembers.
const maxFormer = 4096

// appendFormer appends more to a copy of former, without duplicates and without current.
func appendFormer(former []Secret, current Secret, more ...Secret) (out []Secret) {
	seen := make(map[string]bool)
	for _, s := range slices.Concat(former, more) {
		if s.IsZero() || s.Equal(current) || seen[string(s.Bytes())] {
			continue
		}
		seen[string(s.Bytes())] = true
		out = append(out, s)
	}
	return out[max(0, len(out)-maxFormer):]
}
