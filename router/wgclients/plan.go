package wgclients

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"weft/api/report"
	"weft/host"
	"weft/mesh"
	"weft/peer"
	"weft/peer/wireguard"
	"weft/router/payload"
)

// Inputs is everything that the clients' desired state depends on.
type Inputs struct {
	Clients   []Client                  // see Registry.Active
	Reserved  map[string][]netip.Prefix // by name, without addresses that other hosts own
	Hosts     []mesh.Host               // all that may get a tunnel
	ServesDNS bool
}

// ServesDNS reports whether a DNS server that listens on these addresses receives the queries of clients.
func ServesDNS(listening []netip.AddrPort) bool {
	return slices.Contains(listening, netip.AddrPortFrom(host.BridgeAddr, 53))
}

// Plan is the desired state of the clients.
type Plan struct {
	Peers []wireguard.PeerConfig
	Host  host.Clients
	// Hosts are the input's, except those that claim a client's key without proof.
	Hosts   []mesh.Host
	Notices []report.Notice

	clients           []plannedClient
	suspendedByNotice map[int]plannedClient // by the index of its notice, to which Registry.Notices adds the hint
}

// plannedClient is a client and its addresses. It has none while it is suspended, which means that it is stored but
// cannot connect.
type plannedClient struct {
	Client
	addrs []netip.Prefix
}

// MakePlan computes the desired state.
//
// The device has one peer per key, so a client and a host cannot share one. A key belongs to whoever holds its private
// half: a host that proves this keeps its tunnel, and any other host that names a client's key gets none.
func MakePlan(in Inputs) Plan {
	plan := Plan{Hosts: in.Hosts}
	if len(in.Clients) == 0 {
		return plan
	}

	plan.Hosts, plan.suspendedByNotice = slices.Clone(in.Hosts), map[int]plannedClient{}
	plan.Host.Expires = map[netip.Addr]time.Time{}
	for _, client := range in.Clients {
		e := plannedClient{client, in.Reserved[client.Name]}
		// A suspended client gets no peer and no addresses, only a notice.
		suspend := func(reason string) {
			plan.suspendedByNotice[len(plan.Notices)] = e
			e.addrs = nil
			plan.Notices = append(plan.Notices, report.Notice{
				Code:    report.NoticeClientSuspended,
				Message: fmt.Sprintf("client %s cannot connect, because %s", client.Name, reason),
			})
		}

		// Check whether a host has proved that it holds the private half of this key.
		owner := slices.IndexFunc(plan.Hosts, func(h mesh.Host) bool {
			return h.Record.WireGuard == client.PublicKey && h.Record.ProvesKey()
		})
		switch {
		case owner >= 0:
			suspend("its key is that of the host " + plan.Hosts[owner].Label())
		case len(e.addrs) == 0:
			suspend("this host no longer owns its address, or that is now in another network")
		default:
			plan.refuseClaimants(client, in.Hosts)
			plan.admitClient(e)
		}
		plan.clients = append(plan.clients, e)
	}

	if in.ServesDNS {
		plan.Host.DNS = dnsAddress(in.Reserved)
	}
	return plan
}

// refuseClaimants removes the hosts that name a client's key. It adds one notice, unless all are evicted.
func (p *Plan) refuseClaimants(client Client, all []mesh.Host) {
	claims := func(h mesh.Host) bool { return h.Record.WireGuard == client.PublicKey }
	// An evicted host needs no notice, because the operator has already dealt with it.
	p.Hosts = slices.DeleteFunc(p.Hosts, func(h mesh.Host) bool { return claims(h) && h.Liveness == mesh.Evicted })
	i := slices.IndexFunc(p.Hosts, claims)
	if i < 0 {
		return
	}

	// The hint must name the host in a form that commands resolve to it, because hosts may share a nickname.
	claimant := (&mesh.State{Hosts: all}).CLINamer()(p.Hosts[i].ID)
	p.Notices = append(p.Notices, report.Notice{
		Code: report.NoticeKeyConflict,
		Message: fmt.Sprintf("host %s names the WireGuard key of client %s without proof, so it gets no tunnel",
			p.Hosts[i].Label(), client.Name),
		Hint: fmt.Sprintf("if that host is compromised: weft evict %s, or if the key is that host's: weft client rm %s",
			claimant, client.Name),
	})
	p.Hosts = slices.DeleteFunc(p.Hosts, claims)
}

// admitClient adds a client's peer. Its allowed IPs are its own addresses only, which rules out spoofing.
func (p *Plan) admitClient(e plannedClient) {
	c := wireguard.PeerConfig{PublicKey: e.PublicKey, PresharedKey: e.PresharedKey}
	// With a known endpoint, a keepalive makes the gateway begin the handshake, as it must after the device was
	// recreated. The tunnels disable the keepalive afterwards.
	if e.Seen.IsValid() {
		c.Endpoint, c.Keepalive = e.Seen, keepaliveSeconds*time.Second
	}
	for _, a := range e.addrs {
		c.AllowedIPs = append(c.AllowedIPs, netip.PrefixFrom(a.Addr(), 32))
		if !e.Expires.IsZero() {
			p.Host.Expires[a.Addr()] = e.Expires
		}
	}

	p.Peers = append(p.Peers, c)
	p.Host.Addrs = append(p.Host.Addrs, e.addrs...)
}

// dnsAddress returns the address at which clients query the DNS server. It is invalid if none is reserved.
func dnsAddress(reserved map[string][]netip.Prefix) netip.Addr {
	if as := reserved[dnsReservation]; len(as) > 0 {
		return as[0].Addr()
	}
	return netip.Addr{}
}

// Addrs returns the addresses of each client that can connect.
func (p Plan) Addrs() (out [][]netip.Prefix) {
	for _, e := range p.clients {
		if len(e.addrs) > 0 {
			out = append(out, e.addrs)
		}
	}
	return out
}

// Records returns the oplog entries that announce the clients' names in a domain, and their subnets other than the
// mesh's default one. It omits the addresses in withheld, which may be invalid.
func (p Plan) Records(domain string, defaultSubnet, withheld netip.Prefix) (out []payload.NameKey) {
	for _, e := range p.clients {
		id := report.ClientPrefix + e.Name
		for _, a := range e.addrs {
			if withheld.Contains(a.Addr()) {
				continue
			}
			out = append(out, payload.NameKey{Name: e.Name + "." + domain + ".", Addr: a.Addr(), Container: id})
			if a.Masked() != defaultSubnet {
				out = append(out, payload.Subnet(id, a))
			}
		}
	}
	return out
}

// sessionLifetime is how long a WireGuard session lasts after its handshake (REJECT_AFTER_TIME).
const sessionLifetime = 3 * time.Minute

// Report describes the clients, sorted by name. status returns the device's state for a key.
func (p Plan) Report(now time.Time, status func(peer.Key) wireguard.PeerStatus) (out []report.Client) {
	for _, e := range p.clients {
		client := report.Client{
			Name:      e.Name,
			State:     report.ClientSuspended,
			Addresses: e.addrs,
			PublicKey: e.PublicKey.String(),
			Created:   e.Created,
			Expires:   e.Expires,
		}

		// A client without addresses is suspended, and has no peer in the device.
		if len(e.addrs) > 0 {
			s := status(e.PublicKey)
			client.State, client.RxBytes, client.TxBytes = report.ClientOffline, s.RxBytes, s.TxBytes
			if !s.LastHandshake.IsZero() {
				client.LastHandshake = s.LastHandshake.UTC()
				client.Endpoint = netip.AddrPortFrom(s.Endpoint.Addr().Unmap(), s.Endpoint.Port()).String()
			}
			if now.Sub(s.LastHandshake) < sessionLifetime {
				client.State = report.ClientConnected
			}
		}
		out = append(out, client)
	}
	return out
}
