package mesh

import (
	"net/netip"
	"slices"
	"time"

	"weft/peer"
)

// A host behind 1:1 NAT does not know its public address, so its record has only private ones. Its peers therefore
// store the IP address at which they last heard its tunnel, and dial that too. The address is never passed on: only
// a host itself says where it is.

// heardUpdateInterval limits how often the stored address of one host changes.
const heardUpdateInterval = 10 * time.Second

// lastHeard is where a host's direct tunnel was last heard. It outlasts failures and relayed paths. It has no port,
// since a NAT may change that at any time.
type lastHeard struct {
	addr      netip.Addr // zero: never
	changedAt time.Time  // zero: not since this router started
}

// recordHeardAddrs stores the addresses of Options.ObservedAddrs.
func (m *members) recordHeardAddrs(now time.Time) {
	heard := m.opts.ObservedAddrs()

	m.mu.Lock()
	defer m.mu.Unlock()
	for id, addr := range heard {
		h := m.hosts[id]
		if h == nil || h.heard.addr == addr || now.Sub(h.heard.changedAt) < heardUpdateInterval || !m.isDialable(addr) {
			continue
		}

		m.disk.put(bucketMesh, heardKey(id), addr.AsSlice(), h.heard.addr.IsValid())
		h.heard = lastHeard{addr, now}
		m.invalidateStateLocked()
		// An advertised address is no news to the router.
		if !h.rec.Advertises(addr) {
			m.opts.OnAddresses()
		}
	}
}

// loadHeardLocked decodes the output of recordHeardAddrs.
func (m *members) loadHeardLocked(meta map[string][]byte) {
	for id, h := range m.hosts {
		if addr, _ := netip.AddrFromSlice(meta[heardKey(id)]); m.isDialable(addr) {
			h.heard.addr = addr
		}
	}
}

func heardKey(id peer.ID) string { return keyHeard + id.String() }

// isDialable reports whether a record could have an address.
func (m *members) isDialable(addr netip.Addr) bool {
	return checkEndpoint(netip.AddrPortFrom(addr, DefaultPort), m.meshID) == nil
}

// lastHeardLocked returns Host.LastAddr.
func (m *members) lastHeardLocked(h *host) netip.AddrPort {
	if !h.heard.addr.IsValid() {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(h.heard.addr, h.rec.joinPort(m.opts.Port))
}

// dialAddrsLocked returns where a host may accept joins, best first. The TCP port has the same number as the
// WireGuard port.
func (m *members) dialAddrsLocked(h *host) []netip.AddrPort {
	addrs := slices.Clone(h.rec.Endpoints)
	if at := m.lastHeardLocked(h); at.IsValid() && !slices.Contains(addrs, at) {
		addrs = append(addrs, at)
	}
	return addrs
}

// Advertises reports whether one of the record's endpoints has that IP address.
func (r Record) Advertises(addr netip.Addr) bool {
	return slices.ContainsFunc(r.Endpoints, func(e netip.AddrPort) bool { return e.Addr() == addr })
}
