package mesh

import (
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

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

				cites := readEvictor(&link{sess: s}, refusal)
				for _, id := range []peer.ID{typed, inText} {
					if got := cites(id); got != (id == tc.want) {
						t.Errorf("cites(%v) = %v, want evictor %v", id, got, tc.want)
					}
				}
			})
		})
	}
}

// A host that evicts a peer in the middle of dialling it must not conclude that the peer has refused it.
func TestEvictionDuringHellosIsLocalRefusal(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		a.found(func(o *Options) { o.Discovery = false })
		// b calls Accept between the hellos and its verdict.
		evict := func(Founding) error {
			synctest.Wait()
			return a.mesh.ReplaceSecret(t.Context(), b.id.ID())
		}
		b.launch(func(o *Options) { o.Accept = evict })
		advance(time.Second)

		a.mesh.dialler.rejoin(t.Context(), b.id.ID(), netip.AddrPortFrom(b.addr, DefaultPort))
		if !a.mesh.Keyring().HasEvicted(b.id.ID()) {
			t.Fatal("the dial did not reach the eviction")
		}
		for _, n := range a.mesh.State().NoticeDetails {
			if n.Code == NoticeRefusedByMember {
				t.Errorf("the evicting host reports that it is refused: %s", n.Message)
			}
		}
	})
}
