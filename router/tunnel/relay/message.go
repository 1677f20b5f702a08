package relay

import (
	"bytes"
	"encoding/binary"
	"errors"
	"iter"
	"net/netip"

	"weft/peer"
)

// message is a datagram between two hosts that share a tunnel. On the leg to the relay it carries the receiver's ID,
// and on the leg from the relay the sender's.
//
// On the wire, it is the version (1 byte), the kind with onwardBit (1 byte), the ID (10 bytes) and the body.
type message struct {
	kind   kind
	onward bool // forward to id; if false, the message comes from id
	id     peer.ID
	body   []byte
}

type kind byte

const (
	kindData     kind = 1 // a datagram of WireGuard
	kindPing     kind = 2 // is answered by a pong with the same body
	kindPong     kind = 3
	kindEndpoint kind = 4 // the observed endpoint of id: address (16 bytes) and port (2 bytes)
	kindRefuse   kind = 5 // the relay does not forward to id
)

const (
	version    = 1
	onwardBit  = 0x80
	headerSize = 2 + len(peer.ID{})
)

var errMalformed = errors.New("malformed relay message")

func (m message) append(b []byte) []byte {
	k := byte(m.kind)
	if m.onward {
		k |= onwardBit
	}
	b = append(append(b, version, k), m.id[:]...)
	return append(b, m.body...)
}

// parseMessage decodes a message. Its body aliases b.
func parseMessage(b []byte) (msg message, err error) {
	if len(b) < headerSize || b[0] != version {
		return msg, errMalformed
	}

	msg = message{
		kind:   kind(b[1] &^ onwardBit),
		onward: b[1]&onwardBit != 0,
		id:     peer.ID(b[2:headerSize]),
		body:   b[headerSize:],
	}

	// Endpoints and refusals are a relay's own statements. If it forwarded them, other hosts could speak in its name.
	notForwardable := msg.onward && msg.kind > kindPong
	empty := msg.kind == kindData && len(msg.body) == 0
	if msg.kind < kindData || msg.kind > kindRefuse || notForwardable || empty {
		return msg, errMalformed
	}
	return msg, nil
}

// splitBatch splits a batch of messages of size bytes; the last may be shorter. Consecutive data messages with the same
// header stay together, so that they can be passed on in one write. Every other message is yielded alone.
func splitBatch(batch []byte, size int) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		for len(batch) > 0 {
			n := min(size, len(batch))
			for n >= headerSize && kind(batch[1]&^onwardBit) == kindData &&
				bytes.HasPrefix(batch[n:], batch[:headerSize]) {
				n = min(n+size, len(batch))
			}
			if !yield(batch[:n]) {
				return
			}
			batch = batch[n:]
		}
	}
}

func encodeEndpoint(endpoint netip.AddrPort) []byte {
	addr := endpoint.Addr().As16()
	return binary.BigEndian.AppendUint16(addr[:], endpoint.Port())
}

// parseEndpoint decodes the body of a kindEndpoint message. This host will send packets to the result, so it rejects
// addresses such as loopback and multicast ones.
func parseEndpoint(body []byte) (netip.AddrPort, error) {
	if len(body) != 18 {
		return netip.AddrPort{}, errMalformed
	}

	endpoint := netip.AddrPortFrom(netip.AddrFrom16([16]byte(body)).Unmap(), binary.BigEndian.Uint16(body[16:]))
	addr := endpoint.Addr()
	if endpoint.Port() == 0 ||
		addr.IsUnspecified() || addr.IsLoopback() || addr.IsMulticast() || addr.IsLinkLocalUnicast() {
		return netip.AddrPort{}, errMalformed
	}
	return endpoint, nil
}
