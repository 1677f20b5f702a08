package session

import (
	"bytes"
	"encoding/hex"
	"os"
	"strings"
	"testing"

	"github.com/flynn/noise"

	"weft/peer"
)

// wireHandshakers returns the two sides of the recorded session, with all randomness fixed.
func wireHandshakers(t *testing.T) (c, s *handshaker) {
	side := func(seed byte) *handshaker {
		static, err := noise.DH25519.GenerateKeypair(bytes.NewReader(bytes.Repeat([]byte{seed}, 32)))
		if err != nil {
			t.Fatal(err)
		}
		return &handshaker{
			staticKey: static,
			secret:    wireSecret(t),
			minProto:  1,
			maxProto:  1,
			timeout:   handshakeTimeout,
			rand:      bytes.NewReader(bytes.Repeat([]byte{seed + 1}, 32)),
		}
	}
	return side(10), side(20)
}

var (
	wireToServer = []string{"first message", strings.Repeat("more than a frame holds ", 700)}
	wireToClient = []string{"", "an answer"}
)

// recorded returns the bytes that each side sent in a session of weft 0.1.
func recorded(t *testing.T) map[string][]byte {
	t.Helper()
	text, err := os.ReadFile("testdata/session-v1.txt")
	if err != nil {
		t.Fatal(err)
	}

	m := make(map[string][]byte)
	for l := range strings.Lines(string(text)) {
		name, data, _ := strings.Cut(strings.TrimSpace(l), " ")
		if m[name], err = hex.DecodeString(data); err != nil {
			t.Fatalf("the fixture %s is not hexadecimal: %v", name, err)
		}
	}
	return m
}

// Each side of the current code reads the other side's recorded bytes, and must send exactly the bytes that were
// recorded for it.
func TestWireV1Session(t *testing.T) {
	fixtures := recorded(t)
	hc, hs := wireHandshakers(t)
	for _, tt := range []struct {
		name          string
		h             *handshaker
		side          func(*handshaker, *wireScript) (*Session, error)
		hears, says   []byte
		reads, writes []string
		remote        []byte
	}{
		{"client", hc, func(h *handshaker, c *wireScript) (*Session, error) { return h.runClient(c) },
			fixtures["session-server"], fixtures["session-client"], wireToClient, wireToServer, hs.staticKey.Public},
		{"server", hs, func(h *handshaker, c *wireScript) (*Session, error) { return h.runServer(c) },
			fixtures["session-client"], fixtures["session-server"], wireToServer, wireToClient, hc.staticKey.Public},
	} {
		conn := newWireScript(tt.hears)
		sess, err := tt.side(tt.h, conn)
		if err != nil || sess.RemoteStatic() != peer.Key(tt.remote) {
			t.Errorf("%s: the handshake failed or has another remote key: %v", tt.name, err)
			continue
		}

		for _, want := range tt.reads {
			if got, err := sess.ReadMsg(MaxMsg); err != nil || string(got) != want {
				t.Errorf("%s read %q, %v; want %q", tt.name, got, err, want)
			}
		}

		for _, msg := range tt.writes {
			if err := sess.WriteMsg([]byte(msg)); err != nil {
				t.Error(err)
			}
		}
		if !bytes.Equal(conn.out.Bytes(), tt.says) {
			t.Errorf("%s sends different bytes from the recording", tt.name)
		}
	}
}
