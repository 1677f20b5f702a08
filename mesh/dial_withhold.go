package mesh

import (
	"net/netip"
	"slices"
	"time"

	"weft/internal/prefixes"
)

// Some providers lock a server that keeps sending to private addresses through its uplink. So the private addresses
// of a host that is down are withheld if they take the default route and the host was last heard at a public address:
// they are dialled rarely, and its tunnel does not try them at all. Its public addresses are dialled as often as
// ever, which a reinstalled host relies on: see soloCreatorWait.

const (
	// withholdAfter leaves the last dial and the last handshake time to end within 30 s.
	withholdAfter        = 30*time.Second - redialInterval
	withheldDialInterval = 5 * time.Minute
	// routeCheckInterval is how often the routes to a host's private addresses are looked up again.
	routeCheckInterval = 30 * time.Second
)

// withholding is the state of one host's withheld addresses.
type withholding struct {
	nextCheck time.Time                    // when to decide which addresses to withhold
	addrs     []netip.AddrPort             // those withheld; shared with State, so never modified
	nextDial  map[netip.AddrPort]time.Time // of addrs
}

// stopWithholdingLocked ends the withholding of a host's addresses, and postpones the next. It is called on any
// news of the host: a record, a session, or a change of its liveness.
func (m *members) stopWithholdingLocked(h *host) {
	m.setWithheldLocked(h, nil, time.Time{})
	h.withheld.nextCheck = time.Now().Add(withholdAfter)
}

// AddressesChanged signals that this host's own addresses have changed. Its peers' private addresses may be reachable
// from its new network, so all of them are dialled again.
func (m *Mesh) AddressesChanged() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, h := range m.members.hosts {
		m.members.stopWithholdingLocked(h)
	}
}

func (m *members) setWithheldLocked(h *host, addrs []netip.AddrPort, nextDial time.Time) {
	if slices.Equal(h.withheld.addrs, addrs) {
		return
	}
	h.withheld.addrs, h.withheld.nextDial = addrs, make(map[netip.AddrPort]time.Time)
	for _, at := range addrs {
		h.withheld.nextDial[at] = nextDial
	}
	m.invalidateStateLocked()
	m.opts.OnAddresses()
}

// updateWithheld decides, for the hosts that are due, which private addresses to withhold from dialling because they
// would leave through the default route.
func (m *members) updateWithheld(now time.Time) {
	due := m.dueForWithholding(now)
	if len(due) == 0 {
		return
	}

	// ViaDefaultRoute looks up routes, so it is called without the lock.
	for h, addrs := range due {
		due[h] = slices.DeleteFunc(addrs, func(at netip.AddrPort) bool {
			return !prefixes.IsPrivate(at.Addr()) || !m.opts.ViaDefaultRoute(at.Addr())
		})
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	for h, addrs := range due {
		// News of the host may have postponed the decision meanwhile.
		if !now.Before(h.withheld.nextCheck) {
			m.setWithheldLocked(h, addrs, now.Add(withheldDialInterval))
			h.withheld.nextCheck = now.Add(routeCheckInterval)
		}
	}
}

// dueForWithholding returns the endpoints of the hosts that are down, were last heard at a public address, and are
// due for a decision.
func (m *members) dueForWithholding(now time.Time) map[*host][]netip.AddrPort {
	m.mu.Lock()
	defer m.mu.Unlock()

	due := make(map[*host][]netip.AddrPort)
	for _, h := range m.hosts {
		switch {
		case h.liveness == Alive, !h.heard.addr.IsValid(), now.Before(h.withheld.nextCheck):
		case prefixes.IsPrivate(h.heard.addr):
			// The host's tunnel may have moved although its router is down.
			m.setWithheldLocked(h, nil, time.Time{})
		default:
			due[h] = slices.Clone(h.rec.Endpoints)
		}
	}
	return due
}

// takeDialable returns the addresses that may be dialled now, the withheld ones last, and counts the dial. shared.mu is
// held.
func (w *withholding) takeDialable(addrs []netip.AddrPort, now time.Time) []netip.AddrPort {
	var usual, rare []netip.AddrPort
	for _, at := range addrs {
		next, withheld := w.nextDial[at]
		switch {
		case !withheld:
			usual = append(usual, at)
		case !now.Before(next):
			rare = append(rare, at)
			w.nextDial[at] = now.Add(withheldDialInterval)
		}
	}
	return append(usual, rare...)
}

// takeDialableLocked returns those of a target's addresses that may be dialled now. A token's private addresses become
// targets, so they are withheld too, but only while the target has never answered, and not on its first attempt.
func (d *dialler) takeDialableLocked(t *target, now time.Time) []netip.AddrPort {
	addrs := t.resolved
	if !t.peer.IsZero() || t.err == nil {
		return addrs
	}
	for _, h := range d.members.hosts {
		if len(h.withheld.addrs) > 0 {
			addrs = h.withheld.takeDialable(addrs, now)
		}
	}
	return addrs
}
