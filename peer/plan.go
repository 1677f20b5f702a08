package peer

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
	"sort"
	"strings"
	"time"
)

// deviceStep is one change to the device. It affects one peer, except for drop, which removes allowed IPs from any peer.
type deviceStep struct {
	verb       stepVerb
	key        Key // add, update, remove
	psk        *Key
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

// String is one line as an operator would read it. It does not show preshared keys.
func (s deviceStep) String() string {
	var text strings.Builder
	text.WriteString(string(s.verb))
	if !s.key.IsZero() {
		text.WriteString(" " + s.key.String())
	}

	if s.psk != nil {
		text.WriteString(" psk")
		if s.psk.IsZero() {
			text.WriteString(" off")
		}
	}
	if s.endpoint.IsValid() {
		text.WriteString(" endpoint " + s.endpoint.String())
	}
	if s.keepalive != nil {
		text.WriteString(" keepalive " + s.keepalive.String())
	}
	if len(s.allowedIPs) > 0 {
		text.WriteString(" allowed")
		for _, p := range s.allowedIPs {
			text.WriteString(" " + p.String())
		}
	}
	return text.String()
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
	var steps, remove []deviceStep
	given := map[netip.Prefix]bool{}
	for _, w := range want {
		h, exists := findPeer(have, w.PublicKey)
		if s, ok := diffPeer(h, exists, w); ok {
			steps = append(steps, s)
			for _, p := range s.allowedIPs {
				given[p] = true
			}
		}
	}

	var drop []netip.Prefix
	for _, h := range have {
		w, stays := findPeer(want, h.PublicKey)
		if !stays {
			remove = append(remove, deviceStep{verb: stepRemove, key: h.PublicKey})
			continue
		}
		for _, p := range h.AllowedIPs {
			if !w.allowsPrefix(p) && !given[p] {
				drop = append(drop, p)
			}
		}
	}
	if len(drop) > 0 {
		slices.SortFunc(drop, netip.Prefix.Compare)
		steps = append(steps, deviceStep{verb: stepDrop, allowedIPs: drop})
	}

	return append(steps, remove...)
}

// findPeer searches peers that are sorted by key.
func findPeer(ps []peerState, k Key) (peerState, bool) {
	i, found := sort.Find(len(ps), func(i int) int { return bytes.Compare(k[:], ps[i].PublicKey[:]) })
	if !found {
		return peerState{}, false
	}
	return ps[i], true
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
	for _, p := range want.AllowedIPs {
		if !have.allowsPrefix(p) {
			s.allowedIPs = append(s.allowedIPs, p)
		}
	}

	same := s.psk == nil && !s.endpoint.IsValid() && s.keepalive == nil && len(s.allowedIPs) == 0
	return s, !exists || !same
}

// addAgainStep is a peer's configuration as the device has it, to add it again.
func addAgainStep(h peerState) deviceStep {
	s, _ := diffPeer(peerState{}, false, h)
	return s
}

var _ fmt.Stringer = deviceStep{}
