package mesh

import (
	"bytes"
	"crypto/cipher"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"testing"
	"testing/iotest"
	"time"
)

// memberlist gets a whole, valid message or nothing. The sender is blamed once, unless the stream was interrupted.
func TestStreamIsChecked(t *testing.T) {
	key := testGossipCipher(t)
	ping := sealStream(key, encodeGossip(typePing, gossipFields{"SeqNo": 1}))
	corrupt := slices.Clone(ping)
	corrupt[len(corrupt)-1] ^= 1

	for _, tc := range []struct {
		name     string
		in, want []byte
		blamed   int
	}{
		{name: "valid", in: ping, want: ping},
		{name: "second message", in: slices.Concat(ping, corrupt), want: ping},
		{name: "closed at once"},
		{name: "truncated header", in: ping[:3]},
		{name: "truncated message", in: ping[:len(ping)-1]},
		{name: "compressed", in: sealStream(key, bomb(1)), blamed: 1},
		{name: "corrupt", in: corrupt, blamed: 1},
		{name: "label", in: slices.Concat([]byte{244, 1, 'x'}, ping), blamed: 1},
		{name: "unencrypted", in: []byte{typePing, 0, 0, 0, 1}, blamed: 1},
		{name: "no content", in: []byte{typeEncrypted, 0, 0, 0, 0}, blamed: 1},
		{name: "too long", in: binary.BigEndian.AppendUint32([]byte{typeEncrypted}, maxStream+1), blamed: 1},
	} {
		blamed := 0
		s := &stream{
			Conn:  script{in: iotest.OneByteReader(bytes.NewReader(tc.in))},
			key:   key,
			blame: func(error) { blamed++ },
		}
		got, err := io.ReadAll(s)
		more, _ := io.ReadAll(s)
		if !bytes.Equal(got, tc.want) || len(more) > 0 || blamed != tc.blamed {
			t.Errorf("%s: read %x and then %x, with the error %v, and blamed the sender %d times", tc.name, got, more, err, blamed)
		}
	}
}

var testGossipKey = make([]byte, 32)

func testGossipCipher(t *testing.T) cipher.AEAD {
	t.Helper()
	key, err := newGossipCipher(testGossipKey)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// sealStream encrypts and frames a message, as memberlist does.
func sealStream(key cipher.AEAD, msg []byte) []byte {
	header := binary.BigEndian.AppendUint32([]byte{typeEncrypted}, uint32(1+len(msg)+key.Overhead()))
	return slices.Concat(header, key.Seal([]byte{unpadded}, nil, msg, header))
}

// script is a connection that delivers fixed bytes, and discards what is written to it.
type script struct {
	net.Conn
	in io.Reader
}

func (s script) Read(b []byte) (int, error) { return s.in.Read(b) }
func (script) Write(b []byte) (int, error)  { return len(b), nil }
func (script) SetDeadline(time.Time) error  { return nil }
func (script) RemoteAddr() net.Addr         { return &net.TCPAddr{} }
func (script) Close() error                 { return nil }
