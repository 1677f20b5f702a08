package session

import (
	"bytes"
	"testing"

	"github.com/flynn/noise"
)

// scripted returns a session with fixed keys, which reads in.
func scripted(in []byte) (*Session, *wireScript) {
	suite := noise.NewCipherSuite(noise.DH25519, noise.CipherChaChaPoly, noise.HashBLAKE2s)
	state := func() *noise.CipherState { return noise.UnsafeNewCipherState(suite, [32]byte{1}, 0) }
	conn := newWireScript(in)
	return &Session{conn: conn, recvCipher: state(), sendCipher: state()}, conn
}

func TestBatchesKeepTheWireFormat(t *testing.T) {
	var msgs [][]byte
	singly, want := scripted(nil)
	for i, n := range []int{0, 1453, 1453, maxFramePlain - msgHeaderLen, 3 * maxFramePlain, 1} {
		msgs = append(msgs, bytes.Repeat([]byte{byte(i)}, n))
		if err := singly.WriteMsg(msgs[i]); err != nil {
			t.Fatal(err)
		}
	}
	together, got := scripted(nil)
	if err := together.WriteMsgs(msgs...); err != nil || !bytes.Equal(got.out.Bytes(), want.out.Bytes()) {
		t.Errorf("a batch differs from single messages; error %v", err)
	}
}

func TestPartialMessageIsNotPending(t *testing.T) {
	for _, c := range []struct{ size, missing int }{{1453, 0}, {1453, 1}, {maxFramePlain, 1}} {
		sender, sent := scripted(nil)
		if err := sender.WriteMsgs(nil, make([]byte, c.size)); err != nil {
			t.Fatal(err)
		}
		s, _ := scripted(sent.out.Bytes()[:sent.out.Len()-c.missing])
		s.ReadAhead()
		if _, err := s.ReadMsg(MaxMsg); err != nil || s.Pending() != (c.missing == 0) {
			t.Errorf("%+v: Pending = %v, error %v", c, s.Pending(), err)
		}
	}
}
