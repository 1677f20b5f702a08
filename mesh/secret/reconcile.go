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

// Reconcile returns the keyring of host self after another member has shown its keyring o. passive
// means that the other host never resolves concurrent secrets itself, as in release 0.2.0.
//
// Evictions only accumulate, and the resulting secret is one that no evicted host has seen: the higher
// ranking of the two if its keyring had all the evictions, and a new one otherwise.
//
// rejected are the evictions of o whose authors are not trusted here. While there are any, secrets and
// members of o are not taken, because this host would share them with hosts that o has evicted.
func (k Keyring) Reconcile(self peer.ID, o Keyring, passive bool) (_ Keyring, rejected []Eviction) {
	tooFarAhead := o.Number > k.Number && o.Number-k.Number > maxNumberJump
	if o.Number == 0 || tooFarAhead || o.upholdsEviction(self) {
		return k, nil
	}

	k, o = k.withEvictions(), o.withEvictions()
	accepted, rejected := k.judgeEvictions(o)
	learned := slices.ContainsFunc(accepted, func(e Eviction) bool { return !k.accountsFor(e, o) })
	merged := k.withEvictions(accepted...)
	merged.markDisputed(k, o, learned)
	// Members that the evicting side has never seen may be the evicted host under another identity.
	if learned {
		merged.Members = o.keepKnown(merged.Members)
	}

	behind := !o.Includes(k) && o.Number <= k.Number
	switch provisional := k.IsProvisional(self); {
	case provisional && (len(rejected) > 0 || behind):
	case len(rejected) > 0 && learned:
		merged = merged.Replace(append(merged.Members, self), nil)
	case len(rejected) == 0:
		merged = merged.chooseSecret(o, learned, provisional, passive).With(self)
	}

	// An oversized keyring could not be loaded again.
	if len(merged.Evictions) > MaxEvictions || len(merged.Encode()) > maxKeyring {
		return k, slices.Concat(
			rejected,
			slices.DeleteFunc(accepted, func(e Eviction) bool { return k.HasEvicted(e.Host) }),
		)
	}
	return merged, rejected
}

// judgeEvictions divides the undisputed evictions of o that k lacks into those that count and those that do not.
// An unknown author counts only if o has all evictions of k: otherwise an evicted host may have invented it.
func (k Keyring) judgeEvictions(o Keyring) (accepted, rejected []Eviction) {
	informed := o.accountsForAll(k)
	for _, e := range o.Evictions {
		by := e.By()
		redundant := !e.isSigned() && k.upholdsEviction(e.Host)
		switch {
		case e.Disputed || slices.Contains(k.EvictionsOf(e.Host), e) || redundant:
		case !k.HasEvicted(by) && (informed || k.IsMember(by)):
			accepted = append(accepted, e)
		case !k.accountsFor(e, o):
			rejected = append(rejected, e)
		}
	}
	return accepted, rejected
}

// markDisputed marks the evictions that o lacks, and whose authors o has shown to be excluded. k is before,
// plus the evictions accepted from o.
func (k *Keyring) markDisputed(before, o Keyring, learned bool) {
	for i, e := range k.Evictions {
		by := e.By()
		evictedByBoth := o.HasEvicted(by) && k.HasEvicted(by)
		unlisted := learned && !o.isOrWasMember(by)
		excluded := evictedByBoth || unlisted
		if excluded && !o.accountsFor(e, before) {
			k.Evictions[i].Disputed = true
		}
	}
}

// chooseSecret chooses the secret and the members. k already has all evictions of o.
func (k Keyring) chooseSecret(o Keyring, learned, provisional, passive bool) Keyring {
	// If o is safe, no evicted host knows its secret or has chosen its members.
	safe := o.accountsForAll(k)
	same := k.Current.Equal(o.Current)
	follows := o.Includes(k)
	stale := k.hasFormer(o.Current)
	winsTie := o.Number == k.Number && bytes.Compare(o.Current.Bytes(), k.Current.Bytes()) > 0
	ahead := o.Number > k.Number || winsTie

	// The mesh has moved on without the token's secret, which stays unshared.
	if provisional && !follows {
		k.Current = Secret{}
	}
	succeeds := follows && ahead
	if safe && (provisional || succeeds) {
		// Hosts that joined here with a replaced secret do not belong to the mesh.
		k.Members = o.keepKnown(k.Members)
	}
	if safe && (ahead || !stale) {
		k = k.With(o.Members...).withEvictions()
	}

	adopts := ahead && (follows || learned || provisional)
	yields := ahead && (follows || passive)
	switch {
	case safe && (same || adopts):
		k.Former = appendFormer(o.Former, o.Current, append(slices.Clone(k.Former), k.Current)...)
		k.Number, k.Current = max(k.Number, o.Number), o.Current
	case learned || provisional || yields:
		k = k.Replace(k.Members, nil, o)
	case !ahead: // o adopts this secret once it finds its own among the former ones
		k.Former = appendFormer(k.Former, k.Current, append(slices.Clone(o.Former), o.Current)...)
	}
	return k
}

// isOrWasMember reports whether a host is or was a member.
func (k Keyring) isOrWasMember(id peer.ID) bool { return k.IsMember(id) || k.HasEvicted(id) }

// keepKnown returns those of ids that k lists.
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
