package routerclient

import (
	"context"
	"net/netip"
	"net/url"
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
}

// AddClient adds a WireGuard client. It may wait for address space.
func (c Client) AddClient(ctx context.Context, req ClientRequest) (ClientConfig, error) {
	return call[ClientConfig](ctx, c, "POST", "/clients", req)
}

// RemoveClient disconnects and removes a WireGuard client.
func (c Client) RemoveClient(ctx context.Context, name string) (Warnings, error) {
	return call[Warnings](ctx, c, "DELETE", "/clients/"+url.PathEscape(name), nil)
}
