package mesh

import (
	"bytes"
	"crypto/sha256"

	"weft/internal/nicknames"
)

// extNameDigest is the record extension that identifies a name that is too long for Record.Nickname. The hosts of a
// cloud pool often differ only at the end of such a name.
const extNameDigest uint8 = 19

// nameDigest returns the value of extNameDigest. It is short, because a record has little room.
func nameDigest(name string) []byte {
	sum := sha256.Sum256([]byte(name))
	return sum[:4]
}

// HasName reports whether name is the host's nickname, or the long name from which that was cut. Releases up to 0.16.0
// announce no digest, so their hosts match any long name that begins with their nickname.
func (r Record) HasName(name string) bool {
	if !r.Has(FeatureRelease017) {
		return r.Nickname == nicknames.Shorten(name)
	}
	digest, _ := r.findExtension(extNameDigest)
	return r.Nickname == name || bytes.Equal(digest, nameDigest(name))
}
