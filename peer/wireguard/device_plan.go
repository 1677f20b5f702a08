package wireguard

import (
	"bytes"
	"net/netip"
	"slices"
	"sort"
	"strings"
	"time"

	"weft/internal/stringers"
	"weft/peer"
)

// deviceStep is one change to the device. It affects one peer, except for stepDrop, which removes allowed IPs from any
// peer. A nil or zero field leaves its setting unchanged.
type deviceStep struct {
	verb       stepVerb
	key        peer.Key // add, update, remove
	psk        *peer.Key
	endpoint   netip.AddrPort // zero: unchanged
	keepalive  *time.Duration
	allowedIPs []netip.Prefix // add, update: assigned to the peer, even if another peer has them; drop: removed
}

type stepVerb string

const (
	stepAdd    stepVerb = "add"
	stepUpdate stepVerb = "update"
	stepDrop   stepVerb = "drop"
	stepRemove stepVerb = "remove"
)

// String describes the step in one line, for logs and errors. It does not show preshared keys.
func (s deviceStep) String() string {
	text := string(s.verb)
	if !s.key.IsZero() {
		text += " " + s.key.String()
	}

	if s.psk != nil {
		text += " psk"
		if s.psk.IsZero() {
			text += " off"
		}
	}
	if s.endpoint.IsValid() {
		text += " endpoint " + s.endpoint.String()
	}
	if s.keepalive != nil {
		text += " keepalive " + s.keepalive.String()
	}
	if len(s.allowedIPs) > 0 {
		text += " allowed " + strings.Join(stringers.Strings(s.allowedIPs), " ")
	}
	return text
}

// planSteps returns the steps from the device's state to the desired one. Each list must be sorted by key, and must not
// repeat a key or an allowed IP.
//
// The order keeps traffic going:
//
//  1. Peers are added and updated. WireGuard moves an allowed IP from its old peer to its new one atomically, so the
//     IP is never unrouted. No later step drops an IP that has moved, so two peers can swap IPs in any order.
//  2. Allowed IPs that no peer should have are dropped in one step, which leaves the peers' other IPs in place.
//     Replacing a peer's whole list instead would leave all its IPs unrouted for a moment.
//  3. Unwanted peers are removed, with their remaining allowed IPs.
//
// A step that fails leaves its IPs where they were; the next Set tries again.
func planSteps(have, want []peerState) []deviceStep {
	var steps, removals []deviceStep
	assigned := map[netip.Prefix]bool{}
	for _, wanted := range want {
		current, exists := findPeer(have, wanted.PublicKey)
		if step, differs := diffPeer(current, exists, wanted); differs {
			steps = append(steps, step)
			for _, p := range step.allowedIPs {
				assigned[p] = true
			}
		}
	}

	// An IP that a step above assigns to another peer leaves its old peer by that step. Dropping it too would take it
	// from the new one.
	var drop []netip.Prefix
	for _, current := range have {
		wanted, stays := findPeer(want, current.PublicKey)
		if !stays {
			removals = append(removals, deviceStep{verb: stepRemove, key: current.PublicKey})
			continue
		}
		for _, p := range current.AllowedIPs {
			if !wanted.allowsPrefix(p) && !assigned[p] {
				drop = append(drop, p)
			}
		}
	}
	if len(drop) > 0 {
		slices.SortFunc(drop, netip.Prefix.Compare)
		steps = append(steps, deviceStep{verb: stepDrop, allowedIPs: drop})
	}

	return append(steps, removals...)
}

// findPeer searches peers that are sorted by key.
func findPeer(peers []peerState, k peer.Key) (peerState, bool) {
	i, found := sort.Find(len(peers), func(i int) int { return bytes.Compare(k[:], peers[i].PublicKey[:]) })
	if !found {
		return peerState{}, false
	}
	return peers[i], true
}

// diffPeer returns the step that takes one peer to its desired state, or false if it is already in that state. have is
// zero unless the peer exists.
func diffPeer(have peerState, exists bool, want peerState) (deviceStep, bool) {
	s := deviceStep{verb: stepUpdate, key: want.PublicKey}
	if !exists {
		s.verb = stepAdd
	}

	if want.PresharedKey != have.PresharedKey {
		s.psk = new(want.PresharedKey)
	}
	if want.Endpoint.IsValid() && want.Endpoint != have.Endpoint {
		s.endpoint = want.Endpoint
	}
	if want.Keepalive != have.Keepalive {
		s.keepalive = new(want.Keepalive)
	}

	// Only the missing IPs are listed, because WireGuard adds them to those that the peer has.
	for _, p := range want.AllowedIPs {
		if !have.allowsPrefix(p) {
			s.allowedIPs = append(s.allowedIPs, p)
		}
	}

	same := s.psk == nil && !s.endpoint.IsValid() && s.keepalive == nil && len(s.allowedIPs) == 0
	return s, !exists || !same
}

// addAgainStep returns the step that adds a removed peer again, with the configuration that it had.
func addAgainStep(current peerState) deviceStep {
	s, _ := diffPeer(peerState{}, false, current)
	return s
}
