package mesh

import (
	"net"
	"testing"

	"weft/mesh/secret"
	"weft/mesh/session"
	"weft/peer"
)

// The evictor's ID in its own message overrides the refusal text, which is used only if the peer sends no valid
// ID.
func TestReadEvictor(t *testing.T) {
	typed, inText := peer.ID{1}, peer.ID{2}
	refusal := &Refusal{RefusedEvicted, "a was evicted from this mesh by " + inText.String() + "(b): reset it"}
	for name, tc := range map[string]struct {
		sent []byte
		want peer.ID
	}{
		"typed":         {typed[:], typed},
		"no evictor":    {make([]byte, len(typed)), peer.ID{}},
		"older release": {nil, inText},
		"malformed":     {typed[:3], inText},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				key, client, server := secret.New(), w.box("a").id, w.box("b").id
				near, far := net.Pipe()
				defer near.Close()
				connected := make(chan struct{})
				go func() {
					defer far.Close()
					s, err := session.Server(t.Context(), far, server, key, nil)
					// Closing a pipe earlier would fail the client's handshake.
					<-connected
					if err == nil && tc.sent != nil {
						_ = s.WriteMsg(tc.sent)
					}
				}()
				s, err := session.Client(t.Context(), near, client, key)
				close(connected)
				if err != nil {
					t.Fatal(err)
				}

				cites := readEvictor(&link{s: s}, refusal)
				for _, id := range []peer.ID{typed, inText} {
					if got := cites(id); got != (id == tc.want) {
						t.Errorf("cites(%v) = %v, want evictor %v", id, got, tc.want)
					}
				}
			})
		})
	}
}
