package payload

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
)

const (
	// MaxTagBytes limits the tags of one container: their lengths, plus two bytes for each.
	MaxTagBytes = 16 << 10

	tagPartBytes = 624 // so that a part with the longest container ID fits into an entry
	maxTagParts  = (MaxTagBytes+256)/tagPartBytes + 1
)

// Tags are the catalog tags of one container, for one of its names. They may hold secrets, so they do not print.
// An empty list states that the container has no Traefik labels.
type Tags struct {
	Container string
	Service   string // the name, within the mesh domain
	List      []string
}

// String omits the tags themselves.
func (t Tags) String() string {
	return fmt.Sprintf("%d tags of container %s", len(t.List), t.Container)
}

// Size returns what the tags count towards [MaxTagBytes]. Those of a [TagOrigin] count nothing.
func (t Tags) Size() (n int) {
	for _, tag := range t.List {
		if !strings.HasPrefix(tag, originPrefix) {
			n += 2 + len(tag)
		}
	}
	return n
}

// TagPart is one entry of kind oplog.KindCatalog: the version, the Op, the container after its length, the
// digest, the index, the count and the data. The data of all parts together is the service after its length,
// followed by each tag after its two-byte length.
//
// Tags take effect only when all parts are present. A route must never be served without the label that
// protects it with a password.
type TagPart struct {
	Container    string
	Digest       [8]byte // the first bytes of the SHA-256 of the whole data
	Index, Count uint8
	Data         string
}

// String omits the data.
func (p TagPart) String() string {
	return fmt.Sprintf("part %d of %d of the tags of container %s", p.Index+1, p.Count, p.Container)
}

func (p TagPart) isValid() bool {
	return p.Container != "" && len(p.Container) <= 255 && p.Index < p.Count && p.Count <= maxTagParts &&
		p.Data != "" && len(p.Data) <= tagPartBytes
}

// Compare orders the parts of one container and digest consecutively, by index.
func (p TagPart) Compare(o TagPart) int {
	return cmp.Or(
		strings.Compare(p.Container, o.Container),
		bytes.Compare(p.Digest[:], o.Digest[:]),
		cmp.Compare(p.Count, o.Count),
		cmp.Compare(p.Index, o.Index),
		strings.Compare(p.Data, o.Data),
	)
}

// Split returns the parts that carry the tags.
func (t Tags) Split() ([]TagPart, error) {
	data := appendString(nil, t.Service)
	for _, tag := range t.List {
		data = append(binary.BigEndian.AppendUint16(data, uint16(len(tag))), tag...)
	}

	// Size ignores the tags of the origin, so the whole data is checked as well.
	if t.Size() > MaxTagBytes || len(t.Service) > 255 || len(t.Container) > 255 ||
		len(data) > maxTagParts*tagPartBytes {
		return nil, fmt.Errorf("encode %v: too long", t)
	}

	// Every part carries the digest of the whole data, so that parts of two versions are never joined.
	chunks := slices.Collect(slices.Chunk(data, tagPartBytes))
	digest := tagDigest(data)
	parts := make([]TagPart, len(chunks))
	for i, chunk := range chunks {
		parts[i] = TagPart{t.Container, digest, uint8(i), uint8(len(chunks)), string(chunk)}
	}
	return parts, nil
}

func tagDigest(data []byte) [8]byte {
	sum := sha256.Sum256(data)
	return [8]byte(sum[:8])
}

// JoinTags returns the tags for which all parts are present. parts must be sorted.
func JoinTags(parts []TagPart) (out []Tags) {
	for i, first := range parts {
		// Try each first part together with the parts that follow it.
		if first.Index != 0 || i+int(first.Count) > len(parts) {
			continue
		}

		var data []byte
		for _, p := range parts[i : i+int(first.Count)] {
			data = append(data, p.Data...)
		}

		// The digest differs if a part is missing, or belongs to another version of the tags.
		if tagDigest(data) != first.Digest {
			continue
		}

		if t, ok := parseTags(data); ok {
			t.Container = first.Container
			out = append(out, t)
		}
	}
	return out
}

// parseTags parses the joined data of a container's parts; see TagPart.
func parseTags(b []byte) (Tags, bool) {
	in := newReader(b)
	t := Tags{Service: in.readString()}
	for in.Err == nil && len(in.Rest) > 0 {
		t.List = append(t.List, string(in.readItem()))
	}

	if in.Err != nil {
		return Tags{}, false
	}
	return t, true
}

// EncodeTagPart returns the payload that sets or deletes a part.
func EncodeTagPart(op Op, p TagPart) ([]byte, error) {
	if !p.isValid() {
		return nil, fmt.Errorf("encode %v: %w", p, ErrMalformed)
	}
	b := appendString(newHeader(op), p.Container)
	b = append(append(b, p.Digest[:]...), p.Index, p.Count)
	return append(b, p.Data...), nil
}

// ParseTagPart parses the payload of a part.
func ParseTagPart(b []byte) (Op, TagPart, error) {
	in := readHeader(b, version)
	p := TagPart{Container: in.readString(), Digest: [8]byte(in.Take(8)), Index: in.U8(), Count: in.U8()}
	p.Data = string(in.Take(len(in.Rest)))
	return finish(&in, p, p.isValid())
}
