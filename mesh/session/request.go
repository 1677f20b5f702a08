package session

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/flynn/noise"

	"weft/mesh/secret"
	"weft/peer"
)

// Hosts that already know each other's keys can use a shorter handshake, which carries a request in its first
// message: Noise_KKpsk0_25519_ChaChaPoly_BLAKE2s.
//
//	client: preamble 6 | length u16 | message 1, with the request    -> psk, e, es, ss
//	server: preamble 6 | message 2, 48 bytes                         <- e, ee, se
//
// Both preambles have the version protoRequest. Frames follow as in any session. A server that declines the request,
// for whatever reason, sends its usual preamble instead and closes the connection. So does an earlier release.
//
// The request has no forward secrecy, and the handshake does not detect a replay of it. It is meant for use inside a
// tunnel, with a sequence number that Known.Admit checks.
const (
	protoRequest    = 254
	requestPrologue = "weft request v1"

	// MaxRequest is the size limit of a request, in bytes.
	MaxRequest = 4 << 10
)

// ErrDeclined means that the server has not accepted a request, and will not act on it.
var ErrDeclined = errors.New("the request was declined")

// Known describes the other side of a handshake with a request.
type Known struct {
	Key peer.Key // its join key
	// Context is what both sides must agree on. It is authenticated, but not sent.
	Context []byte
	// Admit is called by the server with the authenticated request, which it may retain. If it returns false, the
	// request is declined.
	Admit func(request []byte) bool
}

// Request performs the client side of a handshake that carries a request; see Client. It returns once the server has
// admitted the request.
func (d Dialer) Request(ctx context.Context, conn net.Conn, server Known, request []byte) (*Session, error) {
	return handshake(ctx, conn, d.handshaker(), func(h *handshaker, conn net.Conn) (*Session, error) {
		return h.sendRequest(conn, server, request)
	})
}

// Responder performs the server side of handshakes.
type Responder struct {
	Identity *peer.Identity
	Secret   secret.Secret
	Invited  func(Invitation) secret.Secret // returns the key of an invitation; nil if there are none
	// Caller returns the only host that may send a request over the connection. If it is nil or returns false,
	// requests are declined.
	Caller  func() (Known, bool)
	Timeout time.Duration // of a handshake; zero: 5 s
}

// Accept performs the server handshake over conn, with or without a request. It treats conn and ctx as [Dialer.Client]
// does.
func (r Responder) Accept(ctx context.Context, conn net.Conn) (*Session, error) {
	h := newHandshaker(r.Identity, r.Secret)
	h.invitationKey = r.Invited
	h.caller = r.Caller
	h.timeout = cmp.Or(r.Timeout, h.timeout)
	return handshake(ctx, conn, h, (*handshaker).runServer)
}

// sendRequest is the client side of the short handshake, whose first message carries a request. It returns ErrDeclined
// if the server does not admit the request.
func (h *handshaker) sendRequest(conn net.Conn, server Known, request []byte) (*Session, error) {
	if len(request) > MaxRequest {
		return nil, fmt.Errorf("request of %d bytes: %w", len(request), ErrTooBig)
	}
	hs, err := h.newRequestNoiseState(asInitiator, server)
	if err != nil {
		return nil, err
	}

	// A reserved version number announces this kind of handshake. From here on, preamble sends it, and readPreamble
	// accepts no other.
	h.minProto, h.maxProto = protoRequest, protoRequest
	// Message 1 has the encrypted request, so its length precedes it.
	head := binary.BigEndian.AppendUint16(h.preamble(), uint16(message1Len+len(request)))
	msg, _, _, err := hs.WriteMessage(head, request)
	if err != nil {
		return nil, err
	}
	if _, err := conn.Write(msg); err != nil {
		return nil, err
	}

	// A server that declines, or does not know this handshake, answers with its ordinary versions.
	_, _, err = h.readPreamble(conn)
	if errors.Is(err, ErrVersion) {
		return nil, ErrDeclined
	}
	if err != nil {
		return nil, err
	}

	// Message 2 is as long as a message 1 without a request.
	msg, err = readField(conn, message1Len, "answer")
	if err != nil {
		return nil, err
	}
	_, out, in, err := hs.ReadMessage(nil, msg)
	if err != nil {
		return nil, fmt.Errorf("%w: its answer does not decrypt", ErrNotWeft)
	}
	// This handshake negotiates no version, so both sides use the lowest.
	return &Session{conn: conn, remoteKey: server.Key, proto: ProtoMin, recvCipher: in, sendCipher: out}, nil
}

// receiveRequest is the server side of the short handshake, whose first message carries a request. The caller has read
// the client's preamble, which announces that. The decrypted request goes to Known.Admit. If that refuses it, or it is
// not authentic, the result is ErrDeclined.
func (h *handshaker) receiveRequest(conn net.Conn) (*Session, error) {
	// Message 1 contains the request, so its length precedes it. The sender is not authenticated yet, hence the limit.
	length, err := readField(conn, 2, "request")
	if err != nil {
		return nil, err
	}
	n := int(binary.BigEndian.Uint16(length))
	if n > message1Len+MaxRequest {
		return nil, fmt.Errorf("request of %d bytes: %w", n, ErrTooBig)
	}

	msg, err := readField(conn, n, "request")
	if err != nil {
		return nil, err
	}

	hs, ok := h.admitRequest(msg)
	// The ordinary preamble tells the client that the request was declined.
	if !ok {
		_, _ = conn.Write(h.preamble())
		return nil, ErrDeclined
	}

	// Message 2 completes the handshake. Its preamble repeats the reserved version number, which tells the client that
	// the request was admitted. preamble takes the number from these two fields.
	h.minProto, h.maxProto = protoRequest, protoRequest
	msg, in, out, err := hs.WriteMessage(h.preamble(), nil)
	if err != nil {
		return nil, err
	}
	if _, err := conn.Write(msg); err != nil {
		return nil, err
	}

	// This handshake negotiates no version, so both sides use the lowest.
	return &Session{
		conn:       conn,
		remoteKey:  peer.Key(hs.PeerStatic()),
		proto:      ProtoMin,
		recvCipher: in,
		sendCipher: out,
	}, nil
}

// admitRequest authenticates message 1, and passes its request to Known.Admit.
func (h *handshaker) admitRequest(msg []byte) (*noise.HandshakeState, bool) {
	if h.caller == nil {
		return nil, false
	}
	client, ok := h.caller()
	if !ok {
		return nil, false
	}

	hs, err := h.newRequestNoiseState(asResponder, client)
	if err != nil {
		return nil, false
	}
	request, _, _, err := hs.ReadMessage(nil, msg)
	return hs, err == nil && client.Admit(request)
}

func (h *handshaker) newRequestNoiseState(initiator bool, other Known) (*noise.HandshakeState, error) {
	return h.withKeys(noise.Config{
		Pattern:               noise.HandshakeKK,
		Initiator:             initiator,
		Prologue:              append([]byte(requestPrologue), other.Context...),
		PresharedKeyPlacement: 0,
		PeerStatic:            other.Key[:],
	})
}
