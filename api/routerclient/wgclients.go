package routerclient

import (
	"context"
	"net/netip"
	"net/url"
	"slices"
	"time"
)

// ClientRequest is the body of POST /clients, which adds a WireGuard client.
type ClientRequest struct {
	Name      string   `json:"name"`
	PublicKey string   `json:"publicKey"`          // base64, as wg pubkey prints it
	Networks  []string `json:"networks,omitempty"` // names or subnets; none: the default subnet
	Expires   string   `json:"expires,omitempty"`  // a duration; empty: never
	Endpoint  string   `json:"endpoint,omitempty"` // HOST[:PORT]; empty: an address of this host
}

// ClientConfig is the response to POST /clients: all of a WireGuard client's configuration except its private key.
type ClientConfig struct {
	Name         string         `json:"name"`
	Addresses    []netip.Prefix `json:"addresses"`
	Networks     []string       `json:"networks,omitempty"` // the name of each address's network, or else its subnet
	DNS          netip.Addr     `json:"dns,omitzero"`
	Domain       string         `json:"domain,omitempty"` // the search domain
	MTU          int            `json:"mtu"`
	GatewayKey   string         `json:"gatewayKey"`
	PresharedKey string         `json:"presharedKey"`
	AllowedIPs   []netip.Prefix `json:"allowedIPs"`
	Endpoint     string         `json:"endpoint"`
	Keepalive    int            `json:"keepalive"` // seconds
	Expires      time.Time      `json:"expires,omitzero"`
	Warnings     []string       `json:"warnings,omitempty"`

	PlaceholderIPv6 netip.Prefix `json:"placeholderIPv6,omitzero"` // see DerivePlaceholder
}

// DerivePlaceholder returns an IPv6 address for a client whose IPv6 traffic ends in the tunnel, or else the zero
// prefix. Without one, NetworkManager ignores the route ::/0, and IPv6 bypasses the tunnel.
//
// It is the 6to4 form of the client's IPv4 address, because programs then try IPv4 first (RFC 6724, section 6, rule 5).
// From a unique local address, glibc would prefer the unique local addresses of a remote LAN, and wait for them.
func (c ClientConfig) DerivePlaceholder() netip.Prefix {
	if !slices.Contains(c.AllowedIPs, netip.PrefixFrom(netip.IPv6Unspecified(), 0)) {
		return netip.Prefix{}
	}

	a := c.Addresses[0].Addr().As4()
	return netip.PrefixFrom(netip.AddrFrom16([16]byte{0x20, 0x02, a[0], a[1], a[2], a[3], 15: 1}), 128)
}

// AddClient adds a WireGuard client. It may wait for address space.
func (c Client) AddClient(ctx context.Context, req ClientRequest) (ClientConfig, error) {
	return call[ClientConfig](ctx, c, "POST", "/clients", req)
}

// RemoveClient disconnects and removes a WireGuard client.
func (c Client) RemoveClient(ctx context.Context, name string) (Warnings, error) {
	return call[Warnings](ctx, c, "DELETE", "/clients/"+url.PathEscape(name), nil)
}
