package attach

import (
	"context"
	"net/netip"
	"strings"

	"weft/api"
	"weft/ipam"
)

// The /ip routes are for programs that configure interfaces themselves. They reserve addresses for an ID that
// the program chooses.

// pathPrefix parses the address and prefix length in a request path.
func pathPrefix(q *api.Request) (netip.Prefix, error) {
	s := q.Path("ip") + "/" + q.Path("plen")
	p, err := netip.ParsePrefix(s)
	if err != nil {
		return p, api.BadRequest("for example /ip/ID/10.32.0.9/12", "%q is not an address with a prefix length", s)
	}
	return p, nil
}

// AllocateIP reserves any address of a subnet for an ID: POST /ip/{id}[/{ip}/{plen}].
func (m *Manager) AllocateIP(ctx context.Context, q *api.Request) (any, error) {
	arg := ipam.AddrArg{Kind: ipam.ArgDefault}
	if q.Path("ip") != "" {
		p, err := pathPrefix(q)
		if err != nil {
			return nil, err
		}
		arg = ipam.AddrArg{Kind: ipam.ArgNet, Prefix: p.Masked()}
	}
	return prefixLine(m.reserve(ctx, q.Path("id"), arg))
}

// ClaimIP reserves a specific address for an ID: PUT /ip/{id}/{ip}/{plen}.
func (m *Manager) ClaimIP(ctx context.Context, q *api.Request) (any, error) {
	p, err := pathPrefix(q)
	if err != nil {
		return nil, err
	}
	return prefixLine(m.reserve(ctx, q.Path("id"), ipam.AddrArg{Kind: ipam.ArgIP, Prefix: p}))
}

func prefixLine(p netip.Prefix, err error) (any, error) {
	if err != nil {
		return nil, err
	}
	return p.String() + "\n", nil
}

// GetIP lists the addresses of an ID, or of a container: GET /ip/{id}[/{ip}/{plen}].
func (m *Manager) GetIP(_ context.Context, q *api.Request) (any, error) {
	var subnet netip.Prefix
	if q.Path("ip") != "" {
		p, err := pathPrefix(q)
		if err != nil {
			return nil, err
		}
		subnet = p.Masked()
	}

	var lines strings.Builder
	m.store.with(func(tx *storeTx) {
		// The ID may be that of a reservation, or the key of an attached container.
		for _, key := range []string{reservationPrefix + q.Path("id"), q.Path("id")} {
			a := tx.attached[key]
			if a == nil {
				continue
			}
			for _, p := range a.Addrs {
				if !subnet.IsValid() || p.Masked() == subnet {
					lines.WriteString(p.String() + "\n")
				}
			}
		}
	})
	if lines.Len() == 0 {
		return nil, notReserved(q.Path("id"))
	}
	return lines.String(), nil
}

// FreeIP releases one or all addresses of an ID: DELETE /ip/{id}[/{ip}[/{plen}]].
func (m *Manager) FreeIP(ctx context.Context, q *api.Request) (any, error) {
	var ip netip.Addr
	// The prefix length is validated, but selects nothing. Without an address, ip stays invalid, which means all.
	switch s := q.Path("ip"); {
	case q.Path("plen") != "":
		p, err := pathPrefix(q)
		if err != nil {
			return nil, err
		}
		ip = p.Addr()
	case s != "":
		var err error
		if ip, err = netip.ParseAddr(s); err != nil {
			return nil, api.BadRequest("for example /ip/ID/10.32.0.9", "%q is not an address", s)
		}
	}

	n, err := m.unreserve(ctx, q.Path("id"), ip)
	if err != nil {
		return nil, err
	}
	return n, nil
}
