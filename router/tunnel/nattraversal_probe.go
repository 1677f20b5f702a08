package tunnel

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"weft/peer"
	"weft/peer/wireguard"
)

// probeExpiry is how long the reply to a probe is awaited.
const probeExpiry = 5 * time.Second

// natTraversal holds the state of NAT traversal for hosts that are not directly reachable.
type natTraversal struct {
	pathFound chan struct{} // signals that a path was found

	// The prober is open only while it is needed, because the kernel runs its sockets' filters on each UDP packet that
	// the host receives. Only Run's goroutine uses these four fields.
	prober     *wireguard.Prober
	openFailed bool // the last attempt to open the prober failed, and that was logged
	receivers  sync.WaitGroup
	// movesNeedProber is true while a tunnel wants to return to its wider path.
	movesNeedProber bool

	searchDelay searchDelay

	mu            sync.Mutex // guards the fields below
	searches      map[peer.Key]*wireguard.PathSearch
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

// endSearch drops a peer's search once its results have expired. Until then, it remembers which endpoints have failed.
func (n *natTraversal) endSearch(now time.Time, k peer.Key) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if s := n.searches[k]; s != nil && s.Ended(now) {
		delete(n.searches, k)
	}
}

// pruneSearches drops expired probes and the searches for unplanned peers. It closes the prober if nothing needs it.
func (n *natTraversal) pruneSearches(now time.Time, planned map[peer.Key]peer.ID) {
	n.mu.Lock()
	maps.DeleteFunc(n.pendingProbes, func(_ uint64, q pendingProbe) bool { return now.Sub(q.sentAt) > probeExpiry })
	maps.DeleteFunc(n.searches, func(k peer.Key, _ *wireguard.PathSearch) bool { _, ok := planned[k]; return !ok })
	idle := len(n.searches) == 0 && !n.movesNeedProber
	n.mu.Unlock()

	if idle {
		n.closeProber()
	}
}

// restartSearches resets the backoff of all searches.
func (n *natTraversal) restartSearches(now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, s := range n.searches {
		s.Restart(now)
	}
}

// advanceSearch runs one step of the search for a direct path to a peer, and starts that search if necessary. It
// registers and returns the probes that are due, by nonce, and returns the endpoint that choose selects. observed are
// the peer's endpoints as relays see them. choose runs under the lock.
func (n *natTraversal) advanceSearch(
	now time.Time, p Peer, observed []netip.AddrPort, choose func(*wireguard.PathSearch) netip.AddrPort,
) (map[uint64]pendingProbe, netip.AddrPort) {
	n.mu.Lock()
	defer n.mu.Unlock()

	k := p.Config.PublicKey
	search := n.searches[k]
	if search == nil {
		search = new(wireguard.PathSearch)
		n.searches[k] = search
	}

	// The reply echoes a random nonce, which identifies the probed endpoint even if it comes from another address.
	due := map[uint64]pendingProbe{}
	for _, at := range search.Due(now, append(slices.Clip(p.Candidates), observed...)) {
		due[rand.Uint64()] = pendingProbe{key: k, endpoint: at, sentAt: now}
	}
	maps.Copy(n.pendingProbes, due)
	return due, choose(search)
}

// sendProbes sends each probe, authenticated with the peer's preshared key, to its endpoint. The map's keys are the
// nonces. It sends nothing if the prober cannot be opened.
func (m *Manager) sendProbes(p Peer, probes map[uint64]pendingProbe) {
	if len(probes) == 0 {
		return
	}
	if open := m.ensureProber(); !open {
		return
	}

	for nonce, probe := range probes {
		packet := wireguard.Probe{Nonce: nonce}.Append(nil, p.Config.PresharedKey, m.opts.Key)
		if err := m.nat.prober.Send(packet, probe.endpoint); err != nil {
			m.opts.Log.Debug("cannot probe a peer",
				"peer", p.ID.String(), "endpoint", probe.endpoint.String(), "err", err)
		}
	}
}

// ensureProber opens the prober, and reports whether there is one.
func (m *Manager) ensureProber() bool {
	r := &m.nat
	if r.prober != nil {
		return true
	}

	prober, err := m.openProber(m.opts.Port)
	if err != nil {
		// The cause may pass, as a lack of descriptors does, so the next call tries again.
		if !r.openFailed {
			m.opts.Log.Warn("NAT traversal is disabled: cannot open the probe socket", "err", err)
		}
		r.openFailed = true
		return false
	}

	r.prober, r.openFailed = prober, false
	r.receivers.Go(func() {
		prober.Receive(func(body []byte, from netip.AddrPort) { m.handleProbe(prober, body, from) })
	})
	return true
}

// closeProber closes the prober, if it is open, and waits for its receiver to exit.
func (n *natTraversal) closeProber() {
	if n.prober != nil {
		n.prober.Close()
		n.prober = nil
		n.receivers.Wait()
	}
}

// handleProbe handles a datagram that the prober has received: it answers a peer's probe, or records a peer's reply. It
// ignores anything that a planned peer has not authenticated.
func (m *Manager) handleProbe(prober *wireguard.Prober, body []byte, from netip.AddrPort) {
	// The source address may be any NAT's, so a tag in the probe selects the peer whose preshared key verifies it.
	tag, ok := wireguard.CutProbeTag(body)
	if !ok {
		return
	}

	m.mu.Lock()
	byTag := m.byTag
	m.mu.Unlock()
	p, ok := byTag()[tag]
	if !ok {
		return
	}

	probe, ok := wireguard.ParseProbe(body, p.Config.PresharedKey)
	if !ok {
		return
	}

	now := time.Now()
	nat := &m.nat
	if !probe.Answer {
		// The source of the peer's probe is a port that its NAT has opened towards this host, so it is worth probing
		// too.
		nat.mu.Lock()
		if s := nat.searches[p.Config.PublicKey]; s != nil {
			s.Probed(from)
		}
		nat.mu.Unlock()

		reply := wireguard.Probe{Answer: true, Nonce: probe.Nonce}.Append(nil, p.Config.PresharedKey, m.opts.Key)
		if err := prober.Send(reply, from); err != nil {
			m.opts.Log.Debug("cannot reply to a probe", "peer", p.ID.String(), "endpoint", from.String(), "err", err)
		}
		return
	}

	// A reply shows that a direct path is open. Wake Run, so that it need not wait for the next poll.
	if nat.recordReply(now, p.Config.PublicKey, probe.Nonce) {
		m.NotifyNewPath()
	}
}

// recordReply records a peer's reply to the probe with this nonce. It reports whether the reply has gone to a search
// for a direct path.
func (n *natTraversal) recordReply(now time.Time, k peer.Key, nonce uint64) bool {
	n.mu.Lock()
	defer n.mu.Unlock()

	sent, pending := n.pendingProbes[nonce]
	if !pending || sent.key != k {
		return false
	}
	delete(n.pendingProbes, nonce)

	// The probe verifies a candidate for a move, which is waiting on the channel.
	if sent.replied != nil {
		close(sent.replied)
		return false
	}
	s := n.searches[k]
	if s == nil {
		return false
	}
	s.Answered(now, sent.endpoint, now.Sub(sent.sentAt))
	return true
}

// indexByTag maps the tag with which each peer's probes begin to that peer, so that handleProbe can select the key.
func indexByTag(peers []Peer) map[[8]byte]Peer {
	out := make(map[[8]byte]Peer, len(peers))
	for _, p := range peers {
		out[wireguard.ProbeTag(p.Config.PresharedKey, p.Config.PublicKey)] = p
	}
	return out
}
