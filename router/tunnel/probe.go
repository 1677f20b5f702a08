package tunnel

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"weft/peer"
)

// answerTime is how late the answer to a probe may be.
const answerTime = 5 * time.Second

// natTraversal holds the state of NAT traversal for hosts that are not directly reachable.
type natTraversal struct {
	news chan struct{} // signals that a path was found

	// The prober is there only during searches, since the kernel shows its sockets each UDP packet
	// that the host gets. Run's goroutine has the next four.
	prober  *peer.Prober
	cannot  bool // the last attempt to open the prober failed, and that was logged
	listens sync.WaitGroup
	// returning is true while a tunnel looks for its wider path, which needs the prober too.
	returning bool

	searchDelay searchDelay

	mu       sync.Mutex // guards the fields below
	searches map[peer.Key]*peer.Search
	asked    map[uint64]probe // by nonce
}

// probe is a probe that awaits its reply.
type probe struct {
	key peer.Key
	at  netip.AddrPort
	on  time.Time
	// replied is closed by the reply. It is nil for the probes of a search.
	replied chan struct{}
}

func (r *natTraversal) endSearch(now time.Time, k peer.Key) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s := r.searches[k]; s != nil && s.Ended(now) {
		delete(r.searches, k)
	}
}

// forget drops expired probes and the searches for unplanned peers.
func (r *natTraversal) forget(now time.Time, planned map[peer.Key]peer.ID) {
	r.mu.Lock()
	maps.DeleteFunc(r.asked, func(_ uint64, q probe) bool { return now.Sub(q.on) > answerTime })
	maps.DeleteFunc(r.searches, func(k peer.Key, _ *peer.Search) bool { _, ok := planned[k]; return !ok })
	idle := len(r.searches) == 0 && !r.returning
	r.mu.Unlock()

	if idle {
		r.closeProber()
	}
}

// restart resets the backoff of all searches.
func (r *natTraversal) restart(now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.searches {
		s.Restart(now)
	}
}

// next returns the probes that are due, by nonce, and the endpoint selected by choose.
func (r *natTraversal) next(
	now time.Time, p Peer, seen []netip.AddrPort, choose func(*peer.Search) netip.AddrPort,
) (map[uint64]probe, netip.AddrPort) {
	r.mu.Lock()
	defer r.mu.Unlock()

	k := p.Config.PublicKey
	s := r.searches[k]
	if s == nil {
		s = new(peer.Search)
		r.searches[k] = s
	}

	due := map[uint64]probe{}
	for _, at := range s.Due(now, append(slices.Clip(p.Try), seen...)) {
		due[rand.Uint64()] = probe{key: k, at: at, on: now}
	}
	maps.Copy(r.asked, due)
	return due, choose(s)
}

// send sends probes to a peer.
func (t *Tunnels) send(p Peer, probes map[uint64]probe) {
	if len(probes) == 0 || !t.listen() {
		return
	}
	for nonce, q := range probes {
		packet := peer.Probe{Nonce: nonce}.Append(nil, p.Config.PresharedKey, t.o.Key)
		if err := t.nat.prober.Send(packet, q.at); err != nil {
			t.o.Log.Debug("cannot probe a peer", "peer", p.ID.String(), "endpoint", q.at.String(), "err", err)
		}
	}
}

// listen opens the prober, and reports whether there is one.
func (t *Tunnels) listen() bool {
	r := &t.nat
	if r.prober != nil {
		return true
	}

	prober, err := t.openProber(t.o.Port)
	if err != nil {
		// The cause may pass, as a lack of descriptors does, so the next call tries again.
		if !r.cannot {
			t.o.Log.Warn("NAT traversal is disabled: cannot open the probe socket", "err", err)
		}
		r.cannot = true
		return false
	}

	r.prober, r.cannot = prober, false
	r.listens.Go(func() {
		prober.Receive(func(body []byte, from netip.AddrPort) { t.probed(prober, body, from) })
	})
	return true
}

// closeProber closes the prober.
func (r *natTraversal) closeProber() {
	if r.prober != nil {
		r.prober.Close()
		r.prober = nil
		r.listens.Wait()
	}
}

// probed takes what the prober has received.
func (t *Tunnels) probed(prober *peer.Prober, body []byte, from netip.AddrPort) {
	tag, ok := peer.CutProbeTag(body)
	if !ok {
		return
	}

	t.mu.Lock()
	byTag := t.byTag
	t.mu.Unlock()
	p, ok := byTag()[tag]
	if !ok {
		return
	}

	got, ok := peer.ParseProbe(body, p.Config.PresharedKey)
	if !ok {
		return
	}

	now := time.Now()
	nat := &t.nat
	if !got.Answer {
		nat.mu.Lock()
		if s := nat.searches[p.Config.PublicKey]; s != nil {
			s.Probed(from)
		}
		nat.mu.Unlock()

		reply := peer.Probe{Answer: true, Nonce: got.Nonce}.Append(nil, p.Config.PresharedKey, t.o.Key)
		if err := prober.Send(reply, from); err != nil {
			t.o.Log.Debug("cannot reply to a probe", "peer", p.ID.String(), "endpoint", from.String(), "err", err)
		}
		return
	}

	if nat.answered(now, p.Config.PublicKey, got.Nonce) {
		t.Found()
	}
}

// answered records a probe reply, and reports whether a search has expected it.
func (r *natTraversal) answered(now time.Time, k peer.Key, nonce uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	sent, asked := r.asked[nonce]
	if !asked || sent.key != k {
		return false
	}
	delete(r.asked, nonce)

	if sent.replied != nil {
		close(sent.replied)
		return false
	}
	s := r.searches[k]
	if s == nil {
		return false
	}
	s.Answered(now, sent.at, now.Sub(sent.on))
	return true
}

// tagged indexes peers by probe tag.
func tagged(peers []Peer) map[[8]byte]Peer {
	out := make(map[[8]byte]Peer, len(peers))
	for _, p := range peers {
		out[peer.ProbeTag(p.Config.PresharedKey, p.Config.PublicKey)] = p
	}
	return out
}
