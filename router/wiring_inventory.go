package router

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"weft/api/report"
	"weft/internal/prefixes"
	"weft/router/inventory"
)

// whois serves doctor, whose routes only the socket has.
func (w *wiring) whois(ctx context.Context, addr netip.Addr) (report.Whois, error) {
	return w.inventory.Whois(ctx, inventory.AllHosts, addr)
}

// inventorySources implements [inventory.Sources].
type inventorySources struct{ *reporter }

func (s inventorySources) Occupants(ctx context.Context) []report.Occupant {
	all := s.containers.Occupants(ctx)
	misplaced := s.misplacedAddrs()
	for i := range all {
		o := &all[i]
		o.Misplaced = prefixes.Common(o.Addresses, misplaced)
		if o.Running {
			described := []report.Attachment{o.Attachment}
			s.guard.Describe(described)
			o.Access = described[0].Access
		}
	}
	return all
}

func (s inventorySources) Ports() []report.ForwardedPort  { return s.exposer.Forwards() }
func (s inventorySources) Denied() (report.Denied, error) { return s.denials.List() }
func (s inventorySources) VirtualIPs() []report.VirtualIP { return s.balancer.Report() }
func (s inventorySources) Publishers() []netip.Addr       { return s.guard.Plan().PublisherAddrs() }

func (s inventorySources) HostOwns(host string, addr netip.Addr) bool {
	addr, _ = s.ipv6Range().IPv4(addr)
	return s.guard.Plan().HostOwns(host, addr)
}

func (s inventorySources) IsHostAddr(addr netip.Addr) bool {
	own, _ := net.InterfaceAddrs() // without the list, the address is not recognized
	return slices.ContainsFunc(own, func(a net.Addr) bool {
		network, ok := a.(*net.IPNet)
		return ok && network.IP.Equal(addr.AsSlice())
	})
}
