package wireguard

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"

	"weft/peer"
)

// Probe is a request or reply that tests one of a peer's candidate endpoints, for NAT hole punching. It is
// authenticated with the preshared key, so only the two hosts can create or attribute it.
type Probe struct {
	Answer bool
	Nonce  uint64 // of the request
}

const (
	tagSize      = 8
	probeMACSize = 16
	probeSize    = tagSize + 1 + 8 + probeMACSize
)

// ProbeTag returns the prefix of all probes from a peer, by which the receiver selects the key.
func ProbeTag(shared, sender peer.Key) (tag [tagSize]byte) {
	copy(tag[:], probeMAC(shared, "weft probe from", sender[:]))
	return tag
}

// probeMAC returns a truncated HMAC. The label keeps tags and MACs apart, since both use the same key.
func probeMAC(shared peer.Key, label string, text []byte) []byte {
	h := hmac.New(sha256.New, shared[:])
	h.Write([]byte(label))
	h.Write(text)
	return h.Sum(nil)[:probeMACSize]
}

// Append appends the probe's wire format: tag 8 | answer u8 | nonce 8 | MAC 16.
func (p Probe) Append(b []byte, shared, sender peer.Key) []byte {
	tag := ProbeTag(shared, sender)
	begin := len(b)
	b = append(append(b, tag[:]...), 0)
	if p.Answer {
		b[len(b)-1] = 1
	}
	b = binary.BigEndian.AppendUint64(b, p.Nonce)
	return append(b, probeMAC(shared, "weft probe", b[begin:])...)
}

// CutProbeTag returns a probe's tag, which identifies the key for ParseProbe.
func CutProbeTag(b []byte) (tag [tagSize]byte, ok bool) {
	if len(b) != probeSize {
		return tag, false
	}
	return [tagSize]byte(b), true
}

// ParseProbe parses a probe and verifies its MAC.
func ParseProbe(b []byte, shared peer.Key) (p Probe, ok bool) {
	if len(b) != probeSize || b[tagSize] > 1 {
		return p, false
	}
	signed, mac := b[:probeSize-probeMACSize], b[probeSize-probeMACSize:]
	if !hmac.Equal(probeMAC(shared, "weft probe", signed), mac) {
		return p, false
	}
	return Probe{Answer: b[tagSize] == 1, Nonce: binary.BigEndian.Uint64(b[tagSize+1:])}, true
}
