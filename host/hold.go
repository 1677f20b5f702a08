package host

import (
	"net/netip"
	"slices"

	"weft/host/internal/hold"
)

// HoldDNS arranges that queries to these IPv4 addresses of the host are dropped, rather than refused,
// for up to 14 s after this process exits, so that clients retry until the next router answers. It
// takes the complete list and is idempotent. [Host.SuspendDNS], [Host.Stop] and [Host.Remove] end it.
func (h *Host) HoldDNS(servers []netip.AddrPort) error {
	servers = slices.DeleteFunc(sortedDNS(servers), func(s netip.AddrPort) bool { return !s.Addr().Is4() })
	return h.dnsHold.Set(h.log, servers)
}

// SuspendDNS starts the 14 s of [Host.HoldDNS] now. It is for a router that exits to be restarted.
func (h *Host) SuspendDNS() error { return h.dnsHold.Suspend() }

// HeldPort is a port on which this process listens in the host's own network namespace.
type HeldPort struct {
	Addr netip.Addr // invalid or "::": all addresses; 0.0.0.0: all IPv4 addresses
	Port uint16
	UDP  bool
}

// HoldPorts arranges that new connections and datagrams to these ports are ignored, rather than refused, while
// nothing listens there and for up to 14 s after this process exits. Clients then retry until the next router answers.
// It admits nothing, and the host's firewall still rejects whom it did before. HoldPorts takes the complete list and is
// idempotent. [Host.SuspendPorts], [Host.Stop] and [Host.Remove] end it.
func (h *Host) HoldPorts(ports []HeldPort) error {
	var held []hold.Port
	for _, p := range ports {
		held = append(held, hold.Port(p))
	}
	return h.portHold.Set(h.log, held)
}

// SuspendPorts starts the 14 s of [Host.HoldPorts] now. It is for a router that exits to be restarted.
func (h *Host) SuspendPorts() error { return h.portHold.Suspend() }
