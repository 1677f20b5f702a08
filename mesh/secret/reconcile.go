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

// Reconcile returns the keyring of host self after another member has shown its keyring, theirs. The two may have
// diverged, as when both sides of a partition rotate the secret or evict a host.
//
// The evictions are merged first. rejected are the evictions in theirs whose authors are not trusted here. While there
// are any, this host takes neither the secret nor the members of theirs. Otherwise it would pass that secret on to
// hosts that the other member has evicted.
//
// Normally the other member merges k in turn, so this host can leave the next step to it. passive means that nobody
// will, as when theirs is a stored copy.
func (k Keyring) Reconcile(self peer.ID, theirs Keyring, passive bool) (_ Keyring, rejected []Eviction) {
	// Ignore a keyring that was never rotated, or has evicted this host. Ignore a huge jump in Number too, with which a
	// malicious member could make it overflow.
	tooFarAhead := theirs.Number > k.Number && theirs.Number-k.Number > maxNumberJump
	if theirs.Number == 0 || tooFarAhead || theirs.upholdsEviction(self) {
		return k, nil
	}

	// Without arguments, withEvictions only fills in the evictions that an old format omits.
	k, theirs = k.withEvictions(), theirs.withEvictions()
	accepted, rejected := k.judgeEvictions(theirs)
	merged, hasNewEviction := k.mergeEvictions(theirs, accepted)

	// k is provisional if this host has the secret only from a join token, and so does not know the members yet. That
	// ends when With(self) lists this host as a member.
	provisional := k.IsProvisional(self)
	// Theirs is behind if it has never had k's secret, and has been rotated no more often. It then cannot tell a
	// provisional keyring who the members are now.
	theirsIsBehind := !theirs.Includes(k) && theirs.Number <= k.Number
	cannotNameMembers := provisional && theirsIsBehind
	trustsTheirs := len(rejected) == 0

	// Unless one of these cases applies, k's secret stays, and a provisional one stays provisional.
	switch {
	case trustsTheirs && !cannotNameMembers:
		merged = merged.chooseSecret(theirs, hasNewEviction, provisional, passive).With(self)
	case !trustsTheirs && hasNewEviction && !provisional:
		// The secret of theirs cannot be taken, but the newly evicted host may know k's. So generate a new one for the
		// members, with no further evictions.
		merged = merged.Replace(append(merged.Members, self), nil)
	}

	// An oversized keyring could not be loaded again, so k stays, and the evictions of further hosts count as rejected.
	if len(merged.Evictions) > MaxEvictions || len(merged.Encode()) > maxKeyring {
		unapplied := slices.DeleteFunc(accepted, func(e Eviction) bool { return k.HasEvicted(e.Host) })
		return k, slices.Concat(rejected, unapplied)
	}
	return merged, rejected
}

// mergeEvictions returns k with the evictions that it has accepted from theirs. hasNewEviction means that k did not
// account for one of them, so that the evicted host may know k's secret.
func (k Keyring) mergeEvictions(theirs Keyring, accepted []Eviction) (merged Keyring, hasNewEviction bool) {
	hasNewEviction = slices.ContainsFunc(accepted, func(e Eviction) bool { return !k.accountsFor(e, theirs) })
	merged = k.withEvictions(accepted...)
	merged.markDisputed(k, theirs, hasNewEviction)

	// A member that theirs does not list may be the evicted host under another identity.
	if hasNewEviction {
		merged.Members = theirs.keepKnown(merged.Members)
	}
	return merged, hasNewEviction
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

// chooseSecret decides which secret this host continues with after it has seen another member's keyring: its own,
// theirs, or a new one. No evicted host may know the result. k has taken all evictions of theirs already.
//
// Two hosts may have rotated the secret concurrently. All hosts rank such secrets alike, and the higher one wins in two
// steps. For example, A has the higher secret, and B the lower:
//
//   - A sees B's keyring. It keeps its secret, and lists B's among its former ones.
//   - B sees A's keyring, finds its own secret listed as replaced, and takes A's.
//
// Theirs is safe if it has all evictions of k. Ours is obsolete if theirs has brought a new eviction or has replaced
// it, or if it is provisional. The first case that applies decides:
//
//	theirs is safe, and the same as ours            theirs
//	theirs is safe and higher, ours is obsolete     theirs
//	ours is obsolete                                a new secret
//	theirs is higher, and passive                   a new secret
//	otherwise                                       ours
//
// hasNewEviction means that theirs has brought an eviction that k lacked. provisional means that k has its secret only
// from a join token. passive means that the other side will not merge k in turn.
func (k Keyring) chooseSecret(theirs Keyring, hasNewEviction, provisional, passive bool) Keyring {
	// If their keyring has all evictions of k, no evicted host knows its secret, or has chosen its members.
	theirsIsSafe := theirs.accountsForAll(k)
	same, theirsIsHigher := k.Current.Equal(theirs.Current), theirs.outranks(k)
	// k's secret must go if a newly evicted host may know it, if no member has confirmed it, or if theirs is higher and
	// lists it as a former one.
	oursIsObsolete := hasNewEviction || provisional || theirs.succeeds(k)

	takeTheirs := theirsIsSafe && (same || (theirsIsHigher && oursIsObsolete))
	// Ours would have to wait for a first step that the other side never takes.
	wouldWaitForever := theirsIsHigher && passive

	if theirsIsSafe {
		k = k.mergeMembers(theirs, provisional)
	}
	// The mesh has moved on without the token's secret, which must not be shared among the former ones.
	if provisional && !theirs.Includes(k) {
		k.Current = Secret{}
	}

	switch {
	case takeTheirs:
		k.Former = theirs.formerAfterReplacing(k)
		k.Number, k.Current = max(k.Number, theirs.Number), theirs.Current
	case oursIsObsolete || wouldWaitForever:
		// Neither secret will do. Generate a new one for the same members, which lists both as former ones.
		k = k.Replace(k.Members, nil, theirs)
	case !theirsIsHigher:
		// Ours wins. Take the first step, and list theirs as a former secret.
		k.Former = k.formerAfterReplacing(theirs)
	default:
		// Theirs is higher, but does not list ours yet. Keep ours until the other host has merged k.
	}
	return k
}

// formerAfterReplacing returns k's former secrets, followed by all secrets of a keyring that k replaces.
func (k Keyring) formerAfterReplacing(old Keyring) []Secret {
	return appendFormer(k.Former, k.Current, append(slices.Clone(old.Former), old.Current)...)
}

// mergeMembers takes the members of a keyring that has all evictions of k. A host that was admitted with a replaced
// secret does not belong to the mesh, so the list of a successor prevails. Any other two lists are united.
func (k Keyring) mergeMembers(theirs Keyring, provisional bool) Keyring {
	if provisional || theirs.succeeds(k) {
		k.Members = theirs.keepKnown(k.Members)
	}

	replacedHere := k.hasFormer(theirs.Current) && !theirs.outranks(k)
	if replacedHere {
		return k
	}
	return k.With(theirs.Members...).withEvictions()
}

// outranks reports whether k's secret is higher than o's. All hosts must rank concurrent secrets alike, so the bytes
// decide between equal numbers.
func (k Keyring) outranks(o Keyring) bool {
	if k.Number != o.Number {
		return k.Number > o.Number
	}
	return bytes.Compare(k.Current.Bytes(), o.Current.Bytes()) > 0
}

// succeeds reports whether k's secret is the successor of o's: it is higher, and has replaced it.
func (k Keyring) succeeds(o Keyring) bool { return k.outranks(o) && k.Includes(o) }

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
