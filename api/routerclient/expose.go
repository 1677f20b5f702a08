package routerclient

import (
	"context"
	"net/netip"
)

// ExposeRequest is the body of POST /expose and POST /hide. If Publish and Import are empty, it applies to the host
// itself.
type ExposeRequest struct {
	Addrs      []string `json:"addrs"`                         // in the syntax of weft attach, or net:NETWORK
	Name       string   `json:"name,omitempty"`                // empty: unchanged
	Masquerade *bool    `json:"masquerade,omitempty"`          // nil: unchanged
	Publish    []string `json:"publish,omitempty" list:"long"` // to hide: [ADDRESS:]PORT[/udp] is enough
	Import     []string `json:"import,omitempty"`              // to hide: NAME or NAME:PORT[/udp] is enough
	// ProxyProtocol is the PROXY protocol header that the ports in Publish send: "v1", "v2" or "off". Empty means
	// off, except that a stored port with the same backend keeps its setting.
	ProxyProtocol string `json:"proxy_protocol,omitempty"`
	// PrivateSource makes the backends of the ports in Publish see even public clients as a private address. Nil
	// means false, except that a stored port with the same backend keeps its setting.
	PrivateSource *bool `json:"private_source,omitempty"`
	// LoopbackSource makes the ports in Import reach a server on loopback from there, so that it sees localhost. Nil
	// means false, except that a stored import keeps its setting.
	LoopbackSource *bool `json:"loopback_source,omitempty"`
	// DNS lets the host's programs resolve mesh names. In a request to hide, it ends only that.
	DNS bool `json:"dns,omitempty"`
}

// IsAboutHost reports whether the request concerns the host's own mesh address, rather than ports.
func (r ExposeRequest) IsAboutHost() bool { return len(r.Publish)+len(r.Import) == 0 }

// Expose connects the host or individual ports to the mesh. It may wait for address space.
func (c Client) Expose(ctx context.Context, req ExposeRequest) (Response[Addresses], error) {
	return callRaw[Addresses](ctx, c, "POST", "/expose", req)
}

// Hide undoes [Client.Expose].
func (c Client) Hide(ctx context.Context, req ExposeRequest) (Response[Addresses], error) {
	return callRaw[Addresses](ctx, c, "POST", "/hide", req)
}

// RoutesRequest is the body of POST /routes and POST /routes/withdraw.
type RoutesRequest struct {
	Prefixes []string `json:"prefixes"`
	// Networks are names or subnets. They replace those of the prefixes; without any, a new prefix gets the default
	// network.
	Networks []string `json:"networks,omitempty"`
	// SameLAN confirms that other gateways of the prefixes lead to the same LAN.
	SameLAN bool `json:"sameLAN,omitempty"`
}

// Routes is the response to a [RoutesRequest].
type Routes struct {
	Routes   []netip.Prefix `json:"routes"`
	Warnings []string       `json:"warnings,omitempty"`
}

// AdvertiseRoutes makes the host a gateway to prefixes outside the mesh.
func (c Client) AdvertiseRoutes(ctx context.Context, req RoutesRequest) (Response[Routes], error) {
	return callRaw[Routes](ctx, c, "POST", "/routes", req)
}

// WithdrawRoutes undoes [Client.AdvertiseRoutes].
func (c Client) WithdrawRoutes(ctx context.Context, req RoutesRequest) (Response[Routes], error) {
	return callRaw[Routes](ctx, c, "POST", "/routes/withdraw", req)
}
