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

// probeExpiry is how late the answer to a probe may be.
const probeExpiry = 5 * time.Second

// natTraversal holds the state of NAT traversal for hosts that are not directly reachable.
type natTraversal struct {
	pathFound chan struct{} // signals that a path was found

	// The prober is there only during searches, since the kernel shows its sockets each UDP packet
	// that the host gets. Run's goroutine has the next four.
	prober     *peer.Prober
	openFailed bool // the last attempt to open the prober failed, and that was logged
	receivers  sync.WaitGroup
	// movesNeedProber is true while a tunnel looks for its wider path, which needs the prober too.
	movesNeedProber bool

	searchDelay searchDelay

	mu            sync.Mutex // guards the fields below
	searches      map[peer.Key]*peer.Search
	pendingProbes map[uint64]pendingProbe // by nonce
}

// pendingProbe is a probe that awaits its reply.
type pendingProbe struct {
	key      peer.Key
	endpoint netip.AddrPort
	sentAt   time.Time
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

// pruneSearches drops expired probes and the searches for unplanned peers.
func (r *natTraversal) pruneSearches(now time.Time, planned map[peer.Key]peer.ID) {
	r.mu.Lock()
	maps.DeleteFunc(r.pendingProbes, func(_ uint64, q pendingProbe) bool { return now.Sub(q.sentAt) > probeExpiry })
	maps.DeleteFunc(r.searches, func(k peer.Key, _ *peer.Search) bool { _, ok := planned[k]; return !ok })
	idle := len(r.searches) == 0 && !r.movesNeedProber
	r.mu.Unlock()

	if idle {
		r.closeProber()
	}
}

// restartSearches resets the backoff of all searches.
func (r *natTraversal) restartSearches(now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.searches {
		s.Restart(now)
	}
}

// advanceSearch returns the probes that are due, by nonce, and the endpoint selected by choose.
func (r *natTraversal) advanceSearch(
	now time.Time, p Peer, seen []netip.AddrPort, choose func(*peer.Search) netip.AddrPort,
) (map[uint64]pendingProbe, netip.AddrPort) {
	r.mu.Lock()
	defer r.mu.Unlock()

	k := p.Config.PublicKey
	s := r.searches[k]
	if s == nil {
		s = new(peer.Search)
		r.searches[k] = s
	}

	due := map[uint64]pendingProbe{}
	for _, at := range s.Due(now, append(slices.Clip(p.Try), seen...)) {
		due[rand.Uint64()] = pendingProbe{key: k, endpoint: at, sentAt: now}
	}
	maps.Copy(r.pendingProbes, due)
	return due, choose(s)
}

// sendProbes sends probes to a peer.
func (t *Tunnels) sendProbes(p Peer, probes map[uint64]pendingProbe) {
	if len(probes) == 0 || !t.ensureProber() {
		return
	}
	for nonce, q := range probes {
		packet := peer.Probe{Nonce: nonce}.Append(nil, p.Config.PresharedKey, t.opts.Key)
		if err := t.nat.prober.Send(packet, q.endpoint); err != nil {
			t.opts.Log.Debug("cannot probe a peer", "peer", p.ID.String(), "endpoint", q.endpoint.String(), "err", err)
		}
	}
}

// ensureProber opens the prober, and reports whether there is one.
func (t *Tunnels) ensureProber() bool {
	r := &t.nat
	if r.prober != nil {
		return true
	}

	prober, err := t.openProber(t.opts.Port)
	if err != nil {
		// The cause may pass, as a lack of descriptors does, so the next call tries again.
		if !r.openFailed {
			t.opts.Log.Warn("NAT traversal is disabled: cannot open the probe socket", "err", err)
		}
		r.openFailed = true
		return false
	}

	r.prober, r.openFailed = prober, false
	r.receivers.Go(func() {
		prober.Receive(func(body []byte, from netip.AddrPort) { t.handleProbe(prober, body, from) })
	})
	return true
}

// closeProber closes the prober.
func (r *natTraversal) closeProber() {
	if r.prober != nil {
		r.prober.Close()
		r.prober = nil
		r.receivers.Wait()
	}
}

// handleProbe takes what the prober has received.
func (t *Tunnels) handleProbe(prober *peer.Prober, body []byte, from netip.AddrPort) {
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

		reply := peer.Probe{Answer: true, Nonce: got.Nonce}.Append(nil, p.Config.PresharedKey, t.opts.Key)
		if err := prober.Send(reply, from); err != nil {
			t.opts.Log.Debug("cannot reply to a probe", "peer", p.ID.String(), "endpoint", from.String(), "err", err)
		}
		return
	}

	if nat.recordReply(now, p.Config.PublicKey, got.Nonce) {
		t.Found()
	}
}

// recordReply records a probe reply, and reports whether a search has expected it.
func (r *natTraversal) recordReply(now time.Time, k peer.Key, nonce uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	sent, asked := r.pendingProbes[nonce]
	if !asked || sent.key != k {
		return false
	}
	delete(r.pendingProbes, nonce)

	if sent.replied != nil {
		close(sent.replied)
		return false
	}
	s := r.searches[k]
	if s == nil {
		return false
	}
	s.Answered(now, sent.endpoint, now.Sub(sent.sentAt))
	return true
}

// indexByTag indexes peers by probe tag.
func indexByTag(peers []Peer) map[[8]byte]Peer {
	out := make(map[[8]byte]Peer, len(peers))
	for _, p := range peers {
		out[peer.ProbeTag(p.Config.PresharedKey, p.Config.PublicKey)] = p
	}
	return out
}
