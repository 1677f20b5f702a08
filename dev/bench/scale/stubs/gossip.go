package stubs

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync/atomic"
	"time"

	"weft/mesh"
	"weft/mesh/oplog"
)

// The mesh's own datagrams, and the values that decide how many of them a host gets; see mesh/gossip_broadcast.go and
// mesh/sync.go.
const (
	magic      = 0x77
	kindDirect = 1
	kindRelay  = 2
	kindRoot   = 3

	maxDatagram   = 1100
	directMax     = 64
	fanout        = 6
	rootIdleAfter = 30 * time.Second
	idleRootTicks = 4
	rootSettle    = 150 * time.Millisecond
)

// repeats are the times at which an author sends a new entry.
var repeats = []time.Duration{0, 25 * time.Millisecond, 175 * time.Millisecond}

// gossip serves all members' gossip ports.
type gossip struct {
	f       *Fleet
	aead    cipher.AEAD // memberlist's
	sockets map[*member]*net.UDPConn
	syncing atomic.Bool
}

func startGossip(fleet *Fleet) (*gossip, error) {
	block, err := aes.NewCipher(fleet.secret.GossipKey(0))
	if err != nil {
		return nil, err
	}
	g := &gossip{f: fleet, sockets: map[*member]*net.UDPConn{}}
	if g.aead, err = cipher.NewGCMWithRandomNonce(block); err != nil {
		return nil, err
	}

	for _, m := range fleet.members {
		at := netip.AddrPortFrom(m.control, mesh.DefaultGossipPort)
		if g.sockets[m], err = net.ListenUDP("udp6", net.UDPAddrFromAddrPort(at)); err != nil {
			return nil, err
		}
	}

	for _, m := range fleet.members {
		go g.listen(m)
	}
	return g, fleet.serveTCP(mesh.DefaultGossipPort, g.serveStream)
}

func (g *gossip) listen(m *member) {
	for b := make([]byte, mtu); ; {
		n, err := g.sockets[m].Read(b)
		if err != nil {
			g.f.check("receive gossip", err)
			return
		}

		if n >= 2 && b[0] == magic {
			g.f.check("handle a datagram", g.handle(m, b[1], b[2:n]))
		} else {
			g.f.check("handle a memberlist packet", g.handlePacket(m, b[:n]))
		}
	}
}

// send sends a datagram from a member to the real host.
func (g *gossip) send(m *member, b []byte) {
	_, err := g.sockets[m].WriteToUDPAddrPort(b, netip.AddrPortFrom(g.f.hostAddr(), mesh.DefaultGossipPort))
	g.f.check("send gossip", err)
}

// handle takes one of the mesh's own datagrams.
func (g *gossip) handle(m *member, kind byte, body []byte) error {
	if kind != kindRoot {
		news, err := g.f.logs.receive(body, oplog.FromGossip)
		if kind == kindRelay {
			g.relay(news)
		}
		return err
	}

	theirs := bytes.Clone(body)
	differs := func() bool { root, _ := g.f.logs.root(); return !bytes.Equal(root[:], theirs) }
	if differs() && !g.syncing.Swap(true) {
		time.AfterFunc(rootSettle, func() {
			defer g.syncing.Store(false)
			if differs() {
				g.f.check("sync", g.f.syncFrom(m))
			}
		})
	}
	return nil
}

// publish sends a member's new entries to the real host, as often as they would reach any host.
func (g *gossip) publish(author *member, entries []oplog.Entry) {
	kind := byte(kindDirect)
	if len(g.f.members) > directMax {
		kind = kindRelay
		g.relay(entries)
	}

	for _, after := range repeats {
		if rand.N(len(g.f.members)) < directMax {
			time.AfterFunc(after, func() { g.sendEntries(author, kind, entries) })
		}
	}
}

// relay sends the real host its share of forwarded entries: every member forwards them to fanout random hosts.
func (g *gossip) relay(entries []oplog.Entry) {
	for range fanout {
		g.sendEntries(g.f.random(), kindRelay, entries)
	}
}

func (g *gossip) sendEntries(m *member, kind byte, rest []oplog.Entry) {
	for len(rest) > 0 {
		b := oplog.AppendEntries([]byte{magic, kind}, rest[0])
		for rest = rest[1:]; len(rest) > 0 && len(b)+2+len(rest[0].Raw()) <= maxDatagram; rest = rest[1:] {
			b = oplog.AppendEntries(b, rest[0])
		}
		g.send(m, b)
	}
}

// sendRoots sends the real host its share of root hashes: every member sends one to a random host each second, or
// less often while nothing changes.
func (g *gossip) sendRoots() {
	for range time.Tick(time.Second) {
		if root, changed := g.f.logs.root(); time.Since(changed) < rootIdleAfter || rand.N(idleRootTicks) == 0 {
			g.send(g.f.random(), append([]byte{magic, kindRoot}, root[:]...))
		}
	}
}
