package tunnel

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"

	"weft/internal/dualstack"
	"weft/mesh"
	"weft/peer"
)

const (
	// movesAtOnce bounds the peers whose candidates are being verified or tried.
	movesAtOnce = 16
	// higherKeyLag is the movePlan.lag of the host with the higher key.
	higherKeyLag = 5 * time.Second
	// probeWait is the minimum time that a candidate has to answer a UDP probe.
	probeWait = time.Second
)

// moves holds what is needed to move working tunnels. See movePlan for the rules.
type moves struct {
	mu    sync.Mutex // guards the fields below, and those of the peers; locked after apply, and before the others
	peers map[peer.Key]*peerMove
	busy  int         // peers that are busy
	state *mesh.State // whose records the plans have seen
}

// peerMove is the state of one peer.
type peerMove struct {
	movePlan
	peer  Peer
	busy  bool // a candidate is being verified or tried
	route int  // the tunnel MTU that the local route to the endpoint allows
}

// seedMoves shows the plans the adopted tunnels and the stored records, before gossip can replace those. So a
// withdrawal is noticed even if it happens while this router restarts.
func (t *Tunnels) seedMoves(now time.Time) {
	if t.o.RouteMTU == nil {
		return
	}
	var adopted []Peer
	for _, h := range t.o.State().Hosts {
		if t.HasKey(h.Record.WireGuard, h.ID) {
			adopted = append(adopted, Peer{ID: h.ID, Config: peer.Config{PublicKey: h.Record.WireGuard}})
		}
	}
	t.moves.mu.Lock()
	defer t.moves.mu.Unlock()
	t.updateMoves(now, adopted)
}

// considerMoves begins the moves that are due after the last poll. It does not wait for them: wg does.
func (t *Tunnels) considerMoves(ctx context.Context, wg *sync.WaitGroup, now time.Time, planned []Peer) {
	t.reach.returning = false
	if t.o.RouteMTU == nil || len(planned) == 0 { // the first plan may be yet to come
		return
	}
	ms := &t.moves
	ms.mu.Lock()
	defer ms.mu.Unlock()
	t.updateMoves(now, planned)
	for _, m := range ms.peers { // in random order, so that no peer starves
		t.reach.returning = t.reach.returning || m.returning()
		if !m.busy && ms.busy < movesAtOnce {
			t.beginMove(ctx, wg, now, m)
		}
	}
	if t.reach.returning {
		t.listen() // the other end probably probes too
	}
}

// updateMoves shows each peer's plan its tunnel and its record. moves.mu is held.
func (t *Tunnels) updateMoves(now time.Time, peers []Peer) {
	ms, st := &t.moves, t.o.State()
	for _, p := range peers {
		k := p.Config.PublicKey
		m, known := ms.peers[k]
		if !known {
			m = new(peerMove)
			if bytes.Compare(t.o.Key[:], k[:]) > 0 {
				m.lag = higherKeyLag
			}
			ms.peers[k] = m
		}
		t.samplePath(now, m, p)
		if known && st == ms.state {
			continue
		}
		if h, ok := st.Host(p.ID); ok {
			m.advertises(now, h.Record, h.Record.Release())
		}
	}
	ms.state = st
	if len(ms.peers) > len(peers) {
		maps.DeleteFunc(ms.peers, func(k peer.Key, _ *peerMove) bool { return t.owner(k).IsZero() })
	}
}

// samplePath tells a plan how its tunnel is doing. moves.mu is held.
func (t *Tunnels) samplePath(now time.Time, m *peerMove, p Peer) {
	k, replanned := p.Config.PublicKey, p.Largest != m.peer.Largest
	m.peer = p
	h, session := t.session(k)
	if h.moving {
		return
	}
	at := h.endpoint()
	if !session || !at.IsValid() || at.Addr().IsLoopback() || t.overdue(now, p.ID, h.path) >= doubtAfter {
		m.fails(now)
		return
	}
	moved := at.Addr() != m.at.Addr()
	if moved || replanned {
		m.route = cmp.Or(t.o.RouteMTU(at.Addr()), p.Largest)
	}
	if moved && m.narrow && m.route >= dualstack.MinMTU { // whichever end has moved it
		t.pathMTUs.forget(k)
		t.o.Poke()
	}
	m.works(now, at, t.MTU(k, m.route))
}

// candidate is an endpoint that is being verified.
type candidate struct {
	at      netip.AddrPort
	replied chan struct{} // closed when it has answered a UDP probe
}

// beginMove probes a peer's candidates if that is due, and continues in the background. moves.mu is held.
func (t *Tunnels) beginMove(ctx context.Context, wg *sync.WaitGroup, now time.Time, m *peerMove) {
	ms, p, from := &t.moves, m.peer, m.at
	endpoints, due := m.verify(now, p.Try, t.o.RouteMTU)
	if !due {
		return
	}
	var candidates []candidate
	probes := map[uint64]probe{}
	for _, at := range endpoints {
		c := candidate{at, make(chan struct{})}
		candidates = append(candidates, c)
		if m.returning() { // otherwise the peer has no reason to listen for probes
			probes[rand.Uint64()] = probe{key: p.Config.PublicKey, at: at, on: now, replied: c.replied}
		}
	}
	t.reach.mu.Lock()
	maps.Copy(t.reach.asked, probes)
	t.reach.mu.Unlock()
	t.send(p, probes)
	m.busy = true
	ms.busy++
	wg.Go(func() {
		to, udp := t.firstVerified(ctx, p.ID, candidates)
		ms.mu.Lock()
		try := to.IsValid() && m.attempt(time.Now(), from, to, udp)
		ms.mu.Unlock()
		moved := try && t.move(ctx, p, from, to)
		ms.mu.Lock()
		defer ms.mu.Unlock()
		m.busy = false
		ms.busy--
		if !moved && m.exhausted() && ctx.Err() == nil {
			t.o.Log.Warn("a tunnel stays at a withdrawn address, because no advertised address works",
				"peer", p.ID.String(), "endpoint", from.String())
		}
	})
}

// firstVerified returns the first candidate at which a host proves its identity, and whether it did so over UDP.
//
// Both protocols are needed. A host answers UDP probes only while it looks for a path itself, and a host behind NAT
// accepts no TCP connection.
func (t *Tunnels) firstVerified(ctx context.Context, id peer.ID, candidates []candidate) (at netip.AddrPort, udp bool) {
	for _, c := range candidates {
		late := time.After(t.Timeout(id, probeWait, 2))
		err := t.o.Verify(ctx, id, c.at)
		select {
		case <-c.replied:
		case <-late:
		case <-ctx.Done():
			return netip.AddrPort{}, false
		}
		select {
		case <-c.replied:
			return c.at, true
		default:
		}
		if err == nil {
			return c.at, false
		}
		t.o.Log.Debug("cannot verify an endpoint", "peer", id.String(), "endpoint", c.at.String(), "err", err)
	}
	return netip.AddrPort{}, false
}
