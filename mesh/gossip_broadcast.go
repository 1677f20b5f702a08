package mesh

import (
	"context"
	"crypto/sha256"
	"net/netip"
	"time"

	"weft/mesh/oplog"
	"weft/mesh/wire"
	"weft/peer"
)

// This package's datagrams share a socket with memberlist's. Their format is magic u8 = 0x77 | kind u8 | body, whereas
// memberlist's begin with its encryption version, 0 or 1.
//
// Only the tunnel encrypts them. Their entries are signed, and their source address authenticates the sender, because a
// tunnel accepts no control address but its peer's. A datagram of an unknown kind, as from a later release, is ignored,
// and a later sync delivers any entries that it carried.
const (
	gossipMagic byte = 0x77

	gossipDirect byte = 1 // entries that need no forwarding, because the sender sends them to all hosts
	gossipRelay  byte = 2 // entries to forward if they are new
	gossipRoot   byte = 3 // SHA-256 of the sender's digest, 32 bytes

	gossipEcho      byte = 4 // see gossip_echo.go
	gossipEchoReply byte = 5
)

// minBody returns the smallest valid size of a datagram's body.
func minBody(kind byte) int {
	switch kind {
	case gossipRoot:
		return sha256.Size
	case gossipEcho, gossipEchoReply:
		return echoLen
	}
	return 0
}

const (
	// maxGossip is the maximum datagram size. With tunnel headers it fits the minimum IPv6 MTU, and it holds
	// the largest entry.
	maxGossip = 1100

	// With up to directMax live hosts, new entries go straight to each of them. With more, they go
	// to directMax random ones, which forward them to relayFanout others each.
	directMax   = 64
	relayFanout = 6
)

// sendLoop drains the outbox until ctx is cancelled.
func (g *gossip) sendLoop(ctx context.Context) {
	for {
		own, relay, wait := g.outbox.takeBatch(time.Now())
		g.sendEntries(own, relay)

		wake := g.outbox.wake
		// takeBatch asks for flushPause if it has left entries behind. New entries must not cut that pause short.
		if wait == flushPause {
			wake = nil
		}

		// Without a wait, the channel stays nil, and only new entries end the select.
		var nextBatch <-chan time.Time
		if wait > 0 {
			nextBatch = time.After(wait)
		}

		select {
		case <-ctx.Done():
			return
		case <-wake:
		case <-nextBatch:
		}
	}
}

// sendEntries gossips this host's own entries, and forwards those of other hosts.
func (g *gossip) sendEntries(own, relay []oplog.Entry) {
	if len(own)+len(relay) == 0 {
		return
	}

	// One host more than directMax shows whether the mesh is too large to send to all. If it is, the receivers must
	// forward the entries.
	to := g.members.randomLiveHosts(directMax + 1)
	kind := gossipDirect
	g.outbox.largeMesh.Store(len(to) > smallMesh)
	relayTo := to
	if len(to) > directMax {
		to, relayTo, kind = to[:directMax], g.members.randomLiveHosts(relayFanout), gossipRelay
	}

	g.sendTo(to, packEntries(own, kind)...)
	g.sendTo(relayTo, packEntries(relay, kind)...)
}

func (g *gossip) sendTo(ids []peer.ID, msgs ...[]byte) {
	ml := g.list.Load()
	if ml == nil {
		return
	}

	for _, id := range ids {
		for _, b := range msgs {
			if err := ml.transport.send(b, g.addrOf(id)); err != nil {
				g.counters.add("gossip_send_failed")
			}
		}
	}
}

// packEntries puts entries into datagrams of at most maxGossip bytes, in order.
func packEntries(entries []oplog.Entry, kind byte) [][]byte {
	var out [][]byte
	for _, e := range entries {
		if n := len(out); n > 0 && len(out[n-1])+2+len(e.Raw()) <= maxGossip {
			out[n-1] = oplog.AppendEntries(out[n-1], e)
			continue
		}
		out = append(out, oplog.AppendEntries([]byte{gossipMagic, kind}, e))
	}
	return out
}

// datagram is a received datagram in this package's format, as opposed to memberlist's.
type datagram struct {
	from peer.ID
	kind byte
	body []byte
}

// dispatchDatagram handles a received datagram that belongs to this package. For any other, it reports whether to pass
// it to memberlist, subject to a per-member rate limit. The source address authenticates the sender, but the content is
// unsigned.
func (g *gossip) dispatchDatagram(from netip.Addr, msg []byte) (pass bool) {
	// No tunnel delivers a packet with this host's own source address, so a local process has sent it.
	if idOfControlAddr(from) == g.id {
		g.counters.add("gossip_from_here")
		return false
	}

	if msg[0] == gossipMagic {
		g.enqueueDatagram(from, msg)
		return false
	}

	if !g.memberlistRate.allow(from, time.Now()) {
		g.reject(idOfControlAddr(from), reasonFlood, errFlood)
		return false
	}
	return true
}

// rejectGossip counts a refused stream or datagram against its sender.
func (g *gossip) rejectGossip(from netip.Addr, err error) {
	if id := idOfControlAddr(from); id != g.id {
		g.rejectAndPenalize(id, reasonMalformed, err)
	}
}

// enqueueDatagram copies a datagram into the inbox. The transport's reader calls it, so it must not block. Per-member
// limits keep one sender from filling the inbox.
func (g *gossip) enqueueDatagram(from netip.Addr, msg []byte) {
	id := idOfControlAddr(from)
	// msg is the magic byte, the kind and the body.
	switch {
	case len(msg) < 2 || len(msg) > maxGossip || len(msg) < 2+minBody(msg[1]):
		g.rejectAndPenalize(id, reasonMalformed, wire.ErrShort)
		return
	case !g.memberRate.allow(from, time.Now()):
		g.reject(id, reasonFlood, errFlood)
		return
	case msg[1] < gossipDirect || msg[1] > gossipEchoReply:
		// A later release may send further kinds, so the sender is not blamed.
		g.counters.add("gossip_unknown_kind")
		return
	}

	// readInbox releases the sender's share when it takes the datagram out.
	if !g.inboxShare.Acquire(from) {
		g.counters.add("gossip_dropped")
		return
	}
	select {
	case g.inbox <- datagram{id, msg[1], append([]byte(nil), msg[2:]...)}:
	default:
		g.inboxShare.Release(from)
		g.counters.add("gossip_dropped")
	}
}

// idOfControlAddr returns the host ID that is embedded in a control address; see peer.ControlAddr.
func idOfControlAddr(a netip.Addr) peer.ID {
	b := a.As16()
	return peer.ID(b[6:])
}

// readInbox handles received datagrams until ctx is cancelled.
func (g *gossip) readInbox(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case msg := <-g.inbox:
			g.inboxShare.Release(g.controlAddr(msg.from))
			g.onDatagram(msg)
		}
	}
}

// handleDatagram acts on a datagram from the inbox, whose kind and length enqueueDatagram has checked.
func (m *Mesh) handleDatagram(msg datagram) {
	switch msg.kind {
	case gossipRoot:
		m.dialler.recordRootSender(msg.from)
		m.syncer.handlePeerRoot(msg.from, [32]byte(msg.body))
		return
	case gossipEcho:
		m.gossip.answerEcho(msg.from, msg.body)
		return
	case gossipEchoReply:
		m.gossip.handleEchoReply(msg.from, msg.body)
		return
	}

	// The other kinds carry oplog entries. Those before a malformed one are still merged.
	entries, err := oplog.SplitEntries(msg.body)
	if err != nil {
		m.rejectAndPenalize(msg.from, reasonMalformed, err)
	}
	newEntries, _ := m.logs.merge(entries, oplog.Origin{Source: oplog.FromGossip, Peer: msg.from})
	// Only entries that are new here are forwarded, which ends the flooding.
	if msg.kind == gossipRelay {
		m.outbox.forward(newEntries)
	}
}

func rootDatagram(root [32]byte) []byte { return append([]byte{gossipMagic, gossipRoot}, root[:]...) }

func (l *logs) rootHash() [32]byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.replica.Root()
}
