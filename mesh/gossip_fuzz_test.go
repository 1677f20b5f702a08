package mesh

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"testing"

	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
)

// FuzzGossip delivers arbitrary datagrams to the inbox. None may be accepted or cause a crash.
func FuzzGossip(f *testing.F) {
	sharedSecret := secret.New()
	m := quietMesh(f, sharedSecret)
	author := newLogAuthor(f, sharedSecret)
	for _, p := range author.epoch(f, 5, 2, 1) {
		f.Add(oplog.AppendEntries([]byte{gossipMagic, gossipDirect}, p))
	}
	other := newLogAuthor(f, secret.New())
	f.Add(append([]byte{gossipMagic, gossipRoot}, make([]byte, 32)...))
	f.Add(append([]byte{gossipMagic, gossipEcho}, make([]byte, echoLen)...))
	f.Add(append([]byte{gossipMagic, gossipEchoReply}, make([]byte, echoLen)...))
	f.Add([]byte{gossipMagic, gossipEchoReply, 1})
	f.Add(oplog.AppendEntries([]byte{gossipMagic, gossipRelay}, other.epoch(f, 5, 1, 0)[0]))

	f.Fuzz(func(t *testing.T, b []byte) {
		m.memberRate = newRateLimit(datagramBurst, datagramsPerSecond)
		m.gossip.enqueueDatagram(m.controlAddr(author.id.ID()), b)
		select {
		case l := <-m.gossip.inbox:
			m.handleDatagram(l)
		default:
			return
		}

		m.mu.Lock()
		defer m.mu.Unlock()
		for _, id := range m.logs.replica.IDs() {
			if id != m.id && id != author.id.ID() {
				t.Fatalf("entries by %v were accepted", id)
			}
		}
	})
}

// tunnelled is a connection that arrives through the tunnel.
type tunnelled struct {
	net.Conn
	from netip.AddrPort
}

func (c tunnelled) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.from) }

// quietMesh returns a Mesh that is not running.
func quietMesh(t testing.TB, s secret.Secret) *Mesh {
	t.Helper()
	m := unopened(t, s, newIdentity(t), "")
	if err := m.writer.openEpoch(); err != nil {
		t.Fatal(err)
	}
	return m
}

// unopened returns a Mesh that is not running and has not opened an epoch yet. Its Tunnel is a box.
func unopened(t testing.TB, s secret.Secret, id *peer.Identity, nickname string) *Mesh {
	t.Helper()
	w := &world{secret: s}
	m, err := New(Options{
		Identity:  id,
		Secret:    s,
		Nickname:  nickname,
		Store:     newDisk(),
		Tunnel:    &box{w: w, secret: s, peers: make(map[netip.Addr]bool)},
		Endpoints: func() []netip.AddrPort { return nil },
		Log:       slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// dialsTo is a SocketFactory whose dials all return the same connection.
type dialsTo struct {
	SocketFactory // nil
	conn          net.Conn
}

func (d dialsTo) Dial(context.Context, netip.AddrPort) (net.Conn, error) { return d.conn, nil }
