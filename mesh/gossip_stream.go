package mesh

import (
	"bytes"
	"crypto/cipher"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
)

// A stream carries one message in each direction: typeEncrypted u8 | length u32 | the input of checkSealed.
const streamHeaderLen = 1 + 4

var (
	errStreamTooLong     = errors.New("gossip stream is too long")
	errStreamUnencrypted = errors.New("gossip stream is not encrypted")
)

// stream is a stream with a member, opened by either side. memberlist reads nothing from it until the member's whole
// message has arrived and passed the check.
type stream struct {
	net.Conn
	key   cipher.AEAD
	blame func(error)

	message *bytes.Buffer // nil until the first Read
	err     error         // of receiveMessage

	releaseOnce sync.Once
	release     func()
}

func (s *stream) Read(b []byte) (int, error) {
	if s.message == nil {
		s.message = new(bytes.Buffer)
		s.err = s.receiveMessage()
	}
	if s.err != nil {
		return 0, s.err
	}
	return s.message.Read(b)
}

// receiveMessage reads and checks the message. The peer is not blamed for an interruption, which the network may have
// caused.
func (s *stream) receiveMessage() error {
	if _, err := io.CopyN(s.message, s.Conn, streamHeaderLen); err != nil {
		return err
	}

	// The header is an input to the decryption, and the buffer that holds it is about to grow.
	header := bytes.Clone(s.message.Bytes())
	size := binary.BigEndian.Uint32(header[1:])
	switch {
	case header[0] != typeEncrypted:
		return s.refuse(errStreamUnencrypted)
	case size > maxStream:
		return s.refuse(errStreamTooLong)
	}

	// The buffer grows as data arrives, so a size that is only claimed costs nothing.
	if _, err := io.CopyN(s.message, s.Conn, int64(size)); err != nil {
		return err
	}
	if err := checkSealedStream(s.key, header, s.message.Bytes()[streamHeaderLen:]); err != nil {
		return s.refuse(err)
	}
	return nil
}

// refuse blames the peer for err, and returns err.
func (s *stream) refuse(err error) error {
	s.blame(err)
	return err
}

func (s *stream) Close() error {
	s.releaseOnce.Do(s.release)
	return s.Conn.Close()
}
