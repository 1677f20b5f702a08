package routerclient

import (
	"context"
	"net/netip"
)

// ExposeRequest is the body of POST /expose and POST /hide. Request in package router/expose describes the fields.
type ExposeRequest struct {
	Addrs         []string `json:"addrs"`
	Name          string   `json:"name,omitempty"`
	Masquerade    *bool    `json:"masquerade,omitempty"`
	Publish       []string `json:"publish,omitempty"`
	Import        []string `json:"import,omitempty"`
	ProxyProtocol string   `json:"proxy_protocol,omitempty"`
	DNS           bool     `json:"dns,omitempty"`
}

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
