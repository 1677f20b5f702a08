package oplog

import (
	"crypto/ed25519"

	"weft/mesh/secret"
	"weft/peer"
)

// VerifiedEntry is an entry whose signature was verified. For an epoch header, so was the proof that its
// host had the secret.
type VerifiedEntry struct {
	Entry
	header *EpochHeader
}

// VerifyEntries verifies entries, at about 70 µs each, so call it with no lock held. keys holds the known identities,
// and VerifyEntries adds those from valid epoch headers. Invalid entries are passed to reject, which reports whether
// to continue.
func VerifyEntries(
	entries []Entry,
	keys map[peer.ID]ed25519.PublicKey,
	s secret.Secret,
	reject func(Entry, error) bool,
) []VerifiedEntry {
	mesh := s.MeshID()
	out := make([]VerifiedEntry, 0, len(entries))
	proceed := true
	for _, entry := range entries {
		if !proceed {
			break
		}

		// An epoch header carries its author's public key, which verifies the entries that follow.
		if entry.Kind == KindEpochHeader {
			header, err := VerifyEpochHeader(entry, s)
			if err != nil {
				proceed = reject(entry, err)
				continue
			}
			keys[entry.Author] = header.Identity
			out = append(out, VerifiedEntry{Entry: entry, header: &header})
			continue
		}

		// Any other entry needs a key that was known, or came in an earlier header.
		key, ok := keys[entry.Author]
		if !ok {
			proceed = reject(entry, ErrUnknownAuthor)
			continue
		}
		if err := entry.Verify(key, mesh); err != nil {
			proceed = reject(entry, err)
			continue
		}
		out = append(out, VerifiedEntry{Entry: entry})
	}
	return out
}
