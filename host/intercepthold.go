package host

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/google/nftables"
)

// dnsHold is the lease for the DNS server's addresses in the host's own network namespace.
type dnsHold struct {
	mu      sync.Mutex // guards the fields below
	servers []netip.AddrPort
	lease   *ruleLease
}

// HoldDNS arranges that queries to these IPv4 addresses of the host are dropped, rather than refused,
// for up to 14 s after this process exits, so that clients retry until the next router answers. It
// takes the complete list and is idempotent. [Host.SuspendDNS], [Host.Stop] and [Host.Remove] end it.
func (h *Host) HoldDNS(servers []netip.AddrPort) error {
	servers = slices.DeleteFunc(sortedDNS(servers), func(s netip.AddrPort) bool { return !s.Addr().Is4() })
	d := &h.hold
	d.mu.Lock()
	defer d.mu.Unlock()
	if slices.Equal(servers, d.servers) {
		return nil
	}
	if err := d.endLocked(len(servers) > 0); err != nil || len(servers) == 0 {
		return err
	}
	socket, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return fmt.Errorf("hold DNS queries during restarts: %w", err)
	}
	lease := &ruleLease{leaseScope: dnsScope, log: h.log, socket: socket, timeout: leaseTimeout}
	var rules []rule
	for _, s := range servers {
		rules = append(rules, silenceRules(s.Addr(), int(s.Port()), int(s.Port()))...)
	}
	lease.write = func(conn *nftables.Conn, renewal rule) { writeRawChain(conn, []rule{renewal}, rules) }
	if err := lease.start(); err != nil {
		return errors.Join(fmt.Errorf("hold DNS queries during restarts: %w", err), socket.Close())
	}
	d.servers, d.lease = servers, lease
	return nil
}

// SuspendDNS starts the 14 s of [Host.HoldDNS] now. It is for a router that exits to be restarted.
func (h *Host) SuspendDNS() error {
	h.hold.mu.Lock()
	defer h.hold.mu.Unlock()
	return h.hold.endLocked(true)
}

// remove deletes the rules, even if a previous router wrote them.
func (d *dnsHold) remove() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.lease == nil {
		return dnsScope.delete(newNft())
	}
	return d.endLocked(false)
}

func (d *dnsHold) endLocked(keep bool) error {
	lease := d.lease
	if lease == nil {
		return nil
	}
	d.servers, d.lease = nil, nil
	return errors.Join(lease.end(keep), lease.socket.Close())
}
