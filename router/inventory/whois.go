package inventory

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"strings"

	"weft/api"
	"weft/api/report"
	"weft/host"
	"weft/internal/abridge"
	"weft/internal/dualstack"
)

// ParseAddr parses an address as a server may log it: with a port, in brackets, or mapped to IPv6. The result is
// invalid for any other text.
func ParseAddr(text string) netip.Addr {
	withPort, _ := netip.ParseAddrPort(text)
	addr, _ := netip.ParseAddr(strings.Trim(text, "[]"))
	return cmp.Or(addr, withPort.Addr()).Unmap().WithZone("")
}

// getWhois handles GET /whois.
func (s *Service) getWhois(ctx context.Context, q *api.Request) (any, error) {
	addr := ParseAddr(q.Query("address"))
	if !addr.IsValid() {
		return nil, api.BadRequest("`weft dns-lookup NAME` resolves a name",
			"%q is not an IP address", abridge.Text(q.Query("address")))
	}

	whois, err := s.Whois(ctx, ScopeOf(q), addr)
	switch {
	case err != nil:
		return nil, err
	case q.WantsJSON():
		return whois, nil
	}
	return report.RenderWhois(whois), nil
}

// Whois returns the owners of an address, or an error with the status 404 if it finds none.
func (s *Service) Whois(ctx context.Context, scope Scope, addr netip.Addr) (report.Whois, error) {
	answers, gaps := ask(ctx, s.owners, scope, addr)
	whois := report.Whois{Address: addr, Gaps: gaps}
	known := report.KnownOwners(s.sources.Listing(), addr)

	for _, a := range answers {
		id, owners := a.HostID.String(), a.Rows
		// A host behind NAT may advertise an address that is on none of its interfaces.
		if len(owners) == 0 {
			owners = ownersOn(known, id, report.OwnerHost)
		}

		// No host answers for a static name, which has only its record.
		for _, o := range slices.Concat(owners, ownersOn(known, id, report.OwnerName)) {
			o.Host, o.HostID = a.Host, id
			whois.Owners = append(whois.Owners, o)
		}
	}
	for _, gap := range gaps {
		for _, o := range s.presumedOwners(known, gap.HostID, addr) {
			o.Host, o.HostID = gap.Host, gap.HostID
			whois.Owners = append(whois.Owners, o)
		}
	}

	if len(whois.Owners) == 0 {
		err := api.NotFound("`weft events` may show a container that had it before",
			"nothing on the mesh has the address %v", addr)
		if len(gaps) > 0 {
			err.Msg += "; " + gaps.Line()
		}
		return whois, err
	}
	return whois, nil
}

// ownersOn returns the owners on one host, of one kind unless that is empty.
func ownersOn(all []report.AddressOwner, hostID, kind string) []report.AddressOwner {
	return slices.DeleteFunc(slices.Clone(all), func(o report.AddressOwner) bool {
		return o.HostID != hostID || (kind != "" && o.Kind != kind)
	})
}

// presumedOwners returns what the replicated state knows about an address on a host that has not answered.
func (s *Service) presumedOwners(known []report.AddressOwner, hostID string, addr netip.Addr) []report.AddressOwner {
	owners := ownersOn(known, hostID, "")
	publishes := func(source netip.Addr) bool {
		return (addr == source || addr == host.PublicSource) && s.sources.HostOwns(hostID, source)
	}
	if slices.ContainsFunc(s.sources.Publishers(), publishes) {
		published := report.AddressOwner{Kind: report.OwnerPublished}
		// The subnets are sorted, so the most specific one comes last.
		for _, subnet := range s.state.Subnets().All() {
			if subnet.Contains(addr) {
				published.Subnet, published.Network = subnet, s.networkOf(subnet)
			}
		}
		owners = append(owners, published)
	}
	if len(owners) == 0 && s.sources.HostOwns(hostID, addr) {
		owners = append(owners, report.AddressOwner{Kind: report.OwnerUnknown})
	}
	return owners
}

// ownOwners returns what has an address on this host.
func (s *Service) ownOwners(ctx context.Context, addr netip.Addr) (owners []report.AddressOwner) {
	if addr == host.PublicSource {
		if ports := s.publishedOn(""); ports != "" {
			owners = append(owners, report.AddressOwner{Kind: report.OwnerPublished, Name: ports})
		}
		return owners
	}

	for _, o := range s.ownOccupants(ctx, noArgs{}) {
		for _, p := range o.Addresses {
			isTwin := func(twin netip.Prefix) bool {
				return twin.Addr() == addr && dualstack.RangeOf(addr).Addr(p.Addr()) == addr
			}
			if p.Addr() == addr || slices.ContainsFunc(o.IPv6Addresses, isTwin) {
				owners = append(owners, s.ownerOf(o, p))
			}
		}
	}

	for _, vip := range s.sources.VirtualIPs() {
		if vip.Address == addr {
			owners = append(owners, report.AddressOwner{
				Kind: report.OwnerVirtualIP, Name: vip.Name, Network: s.networkOf(vip.Subnet), Subnet: vip.Subnet,
			})
		}
	}

	// The mesh address of an exposed host or a node is on an interface too.
	if len(owners) == 0 && s.sources.IsHostAddr(addr) {
		owners = append(owners, report.AddressOwner{Kind: report.OwnerHost})
	}
	return owners
}

// ownerOf describes an occupant of this host as the owner of one of its addresses.
func (s *Service) ownerOf(o report.Occupant, addr netip.Prefix) report.AddressOwner {
	// A bare namespace has no name of its own.
	if o.Name == "" && len(o.Names) > 0 {
		o.Name = strings.TrimSuffix(o.Names[0], ".")
	}
	owner := report.OwnerOfKey(o.Container, o.Name)

	// The subnet of a misplaced address may belong to another network by now.
	if !slices.Contains(o.Misplaced, addr) {
		owner.Subnet, owner.Network = addr.Masked(), s.networkOf(addr.Masked())
	}

	switch owner.Kind {
	case report.OwnerContainer:
		owner.State = cmp.Or(o.State, o.Health())
	case report.OwnerPublished:
		owner.Name = s.publishedOn(owner.Network)
	}
	return owner
}

// publishedOn lists the ports that this host publishes, unless they lead to another network than the given one.
func (s *Service) publishedOn(network string) string {
	var ports []string
	for _, p := range s.sources.Ports() {
		elsewhere := network != "" && p.Network != "" && p.Network != network
		if p.Kind == report.PortPublished && !elsewhere {
			ports = append(ports, p.At+"->"+p.To)
		}
	}
	return abridge.List(ports, 3, " and ")
}
