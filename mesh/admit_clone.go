package mesh

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"weft/peer"
)

// probeTimeout is how long a host's previous instance has to respond.
const probeTimeout = 1500 * time.Millisecond

// checkClone refuses a host that runs on two machines, as after its disk was copied. Each start of a router, called an
// instance, picks a random boot nonce. So a record with a new nonce means a restart or a clone. It is a clone if the
// previous instance still answers a probe. from is the session's source address.
func (ss *sessions) checkClone(ctx context.Context, rec Record, from netip.Addr) *Refusal {
	id := rec.ID()
	ss.mu.Lock()
	h := ss.members.hosts[id]
	// There is no previous instance to look for if the host is unknown or has announced its stop. Nor is there one if
	// this nonce is the one on record, or has already proved to be a restart.
	if h == nil || h.rec.BootNonce == rec.BootNonce || h.restartNonce == rec.BootNonce || h.stopped {
		ss.mu.Unlock()
		return nil
	}
	old := h.rec
	alive := h.liveness == Alive
	// Start from the result of the last probe. A new probe replaces it below, if the rate limit allows one.
	cloneAt := h.cloneAt
	isClone := h.cloneNonce == rec.BootNonce
	ss.mu.Unlock()

	// The addresses come from the host's record. Without a rate limit, any holder of the secret could make
	// this host dial third parties once per session.
	if ss.cloneCheckRate.allow(from, time.Now()) {
		cloneAt, isClone = ss.findPreviousInstance(ctx, old, rec.BootNonce, alive)
		if isClone {
			ss.counters.add("clone_refused")
		}
	} else {
		ss.counters.add("clone_check_held_back")
		// Without a probe, an instance that has already proved to be a clone is refused as before.
		if !isClone {
			return &Refusal{RefusedBusy, "too many duplicate identity checks for this host: retry shortly"}
		}
	}

	ss.mu.Lock()
	defer ss.mu.Unlock()
	// Remember the result, so that a restarted host is not probed again in its next session.
	if !isClone {
		h.restartNonce = rec.BootNonce
		return nil
	}
	h.cloneNonce, h.cloneAt = rec.BootNonce, cloneAt
	return ss.cloneRefusal(id, old.Nickname, " at "+cloneAt.String())
}

func (ss *sessions) cloneRefusal(id peer.ID, nickname, at string) *Refusal {
	return &Refusal{RefusedClone, fmt.Sprintf(
		"the identity %s is already in use by a live host%s: is this a cloned image? "+
			"Run `"+ResetCopy+"` on the clone, which may be either of the two, "+
			"and launch it again to give it a new identity",
		displayName(id, nickname), at)}
}

// findPreviousInstance tells a clone from a restart. A host has turned up with newNonce, the random number that
// identifies one start of its router. If the router that signed the old record still runs too, the host was cloned, and
// the result is the address at which that router has answered.
//
// All addresses in the old record are probed concurrently. If the host counts as alive, so is its address in the
// tunnel.
func (ss *sessions) findPreviousInstance(
	ctx context.Context,
	old Record,
	newNonce uint64,
	alive bool,
) (at netip.AddrPort, found bool) {
	startedAt := time.Now()
	rtt := ss.members.latestRTT(old.ID())
	ctx, cancel := context.WithTimeout(ctx, scaleTimeout(probeTimeout, rtt))
	defer cancel()

	// The TCP port has the same number as the WireGuard port.
	addrs := slices.Clone(old.Endpoints)
	if alive {
		addrs = append(addrs, netip.AddrPortFrom(ss.controlAddr(old.ID()), old.joinPort(ss.opts.Port)))
	}

	type result struct {
		at    netip.AddrPort
		nonce uint64
		ok    bool
	}
	results := make(chan result, len(addrs))
	for _, a := range addrs {
		// The goroutine ends with ctx, and its result is awaited below.
		go func() {
			nonce, err := ss.probeInstance(ctx, a, old)
			results <- result{a, nonce, err == nil}
		}()
	}

	newAnswered := false
	for range addrs {
		r := <-results
		switch {
		// A failed probe proves nothing.
		case !r.ok:
		case r.nonce == old.BootNonce && !found:
			at, found = r.at, true
			cancel()
		case r.nonce == newNonce && !newAnswered:
			newAnswered = true
			// The new instance answers at an old address, so this is probably a restart. Do not wait out the timeout
			// for the other addresses, but give them a fifth of it. On a slow path, wait until five round trips after
			// the start, because a probe takes four.
			time.AfterFunc(max(probeTimeout/5, 5*rtt-time.Since(startedAt)), cancel)
		}
	}
	return at, found
}

// probeInstance asks a join port which instance of the host is running there.
func (ss *sessions) probeInstance(ctx context.Context, at netip.AddrPort, old Record) (nonce uint64, err error) {
	l, err := ss.dialSession(ctx, purposeProbe, old.ID(), at)
	if err != nil {
		return 0, err
	}
	defer l.close()

	// The server sends its hello first, and the record in it has the boot nonce.
	if _, err := ss.readHello(l); err != nil {
		return 0, err
	}
	if l.id != old.ID() {
		return 0, fmt.Errorf("probe %v: the address now belongs to %v", at, l.id)
	}

	// Finish the exchange, so that the server does not count a failed session. The response adds nothing.
	if err := ss.writeHello(l, hello{Purpose: purposeProbe, ProbeNonce: old.BootNonce}); err != nil {
		return 0, err
	}
	if _, err := l.sess.ReadMsg(maxRefusal); err != nil {
		return 0, fmt.Errorf("probe %v: %w", at, err)
	}
	return l.rec.BootNonce, nil
}

// ResetCopy is the command that resets a copy of another host without leaving the mesh in the original's name.
// `weft reset` recognizes a clone by this text in an error, which may come from another release.
const ResetCopy = "weft stop && weft reset --force --no-start"
