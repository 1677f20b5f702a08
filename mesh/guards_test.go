package mesh

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"weft/mesh/secret"
	"weft/peer"
)

// A host record is public, so presenting it proves nothing without the key that it names.
func TestRogueCannotPresentAnotherRecord(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(2)
		a, victim := bs[0], bs[1]
		r := newRogue(t, w, a)
		l, err := r.mesh.sessions.dialSession(t.Context(), purposeJoin, a.id.ID(), netip.AddrPortFrom(a.addr, DefaultPort))
		if err != nil {
			t.Fatal(err)
		}
		defer l.close()

		if _, err := r.mesh.sessions.readHello(l); err != nil {
			t.Fatal(err)
		}
		if err := victim.mesh.sessions.writeHello(l, hello{Purpose: purposeJoin}); err != nil {
			t.Fatal(err)
		}
		if readResponse(l) == nil {
			t.Error("a session with one host's key and another's record is accepted")
		}
	})
}

// node returns a host as memberlist announces it.
func (b *box) node() *memberlist.Node {
	b.mesh.mu.Lock()
	defer b.mesh.mu.Unlock()
	raw := b.mesh.writer.rawRecord
	rec, _ := ParseRecord(raw) // its own
	return &memberlist.Node{Name: rec.Name(), Addr: b.control().AsSlice(), Port: DefaultGossipPort, Meta: raw}
}

func TestGossipAdmitsOnlyMembers(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(2)
		a, b := bs[0], bs[1]
		d := &delegate{a.mesh.shared, a.mesh.members, a.mesh.writer}
		if err := d.NotifyAlive(b.node()); err != nil {
			t.Fatal(err)
		}

		moved := b.node()
		moved.Addr = a.control().Next().AsSlice()
		if d.NotifyAlive(moved) == nil {
			t.Error("a member is accepted at another control address")
		}

		if err := a.mesh.ReplaceSecret(t.Context(), b.id.ID()); err != nil {
			t.Fatal(err)
		}
		if d.NotifyAlive(b.node()) == nil {
			t.Error("an evicted host is accepted")
		}
	})
}

// The caller may be evicted after its session was admitted, and before it asks for the new secret.
func TestKeyringIsOnlyForMembers(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(2)
		a, b := bs[0], bs[1]
		advance(time.Second)
		caller, _ := a.mesh.State().Host(b.id.ID())
		admitted := &link{id: caller.ID, rec: caller.Record}
		if _, err := a.mesh.keyrings.serveKeyringCall(admitted, nil); err != nil {
			t.Fatal(err)
		}

		if err := a.mesh.ReplaceSecret(t.Context(), b.id.ID()); err != nil {
			t.Fatal(err)
		}
		if _, err := a.mesh.keyrings.serveKeyringCall(admitted, nil); err == nil {
			t.Error("an evicted host receives the keyring")
		}
	})
}

// A keyring from a token lacks the evictions, so its holder cannot tell who may have the secret.
func TestProvisionalKeyringIsNotShared(t *testing.T) {
	m := quietMesh(t, secret.New())
	caller := newIdentity(t)
	m.members.keyring = secret.Keyring{}.Replace([]peer.ID{caller.ID()}, nil)
	if _, err := m.keyrings.serveKeyringCall(&link{rec: Record{Identity: caller.Public()}}, nil); err == nil {
		t.Error("the keyring was shared")
	}
}

func TestUnauthenticatedConnectionsHaveALimit(t *testing.T) {
	m := quietMesh(t, secret.New())
	from := netip.MustParseAddr("198.18.0.0")
	for i := range m.opts.ConnLimit + 1 {
		from = from.Next()
		if free, _ := m.server.acquireSlot(from); (free != nil) != (i < m.opts.ConnLimit) {
			t.Fatalf("connection %d has a place: %v; the limit is %d", i+1, free != nil, m.opts.ConnLimit)
		}
	}
}

// The firewall drops such datagrams too.
func TestGossipComesOnlyFromControlAddresses(t *testing.T) {
	outsider, member := netip.MustParseAddr("127.0.0.1"), netip.MustParseAddr("127.0.0.2")
	sources := make(chan netip.Addr, 2)
	hooks := gossipHooks{dispatch: func(from netip.Addr, _ []byte) bool { sources <- from; return false }}
	tr, err := newTransport(t.Context(), hostNetwork{}, netip.AddrPortFrom(member, 0), 0, netip.PrefixFrom(member, 32),
		make([]byte, 32), hooks)
	if err != nil {
		t.Fatal(err)
	}
	defer tr.Shutdown()

	for _, from := range []netip.Addr{outsider, member} {
		c, err := net.DialUDP("udp", &net.UDPAddr{IP: from.AsSlice()}, tr.pc.LocalAddr().(*net.UDPAddr))
		if err != nil {
			t.Fatal(err)
		}
		c.Write([]byte("hello"))
		c.Close()
	}
	if first := <-sources; first != member {
		t.Errorf("accepted a datagram from %v", first)
	}
}
