package routerclient

import (
	"context"
	"net/netip"
	"net/url"
)

// NameRequest is the body of POST /dns/add and POST /dns/remove.
type NameRequest struct {
	Container string   `json:"container"`       // empty: names without a container
	IPs       []string `json:"ips"`             // empty: all addresses of the container
	FQDN      string   `json:"fqdn"`            // empty: the container's own name; for a removal, all names
	CNAME     string   `json:"cname,omitempty"` // the CNAME target; excludes IPs and Container
	Check     string   `json:"check,omitempty"` // a health check for IPs, when adding; excludes Container and CNAME
}

// Name is the response to a [NameRequest]: what was added or removed.
type Name struct {
	Name      string       `json:"name"`
	Addresses []netip.Addr `json:"addresses"`
	Warnings  []string     `json:"warnings,omitempty"`
	CNAME     string       `json:"cname,omitempty"`
}

// AddName adds a DNS record.
func (c Client) AddName(ctx context.Context, req NameRequest) (Response[Name], error) {
	return callRaw[Name](ctx, c, "POST", "/dns/add", req)
}

// RemoveName removes DNS records.
func (c Client) RemoveName(ctx context.Context, req NameRequest) (Response[Name], error) {
	return callRaw[Name](ctx, c, "POST", "/dns/remove", req)
}

// Lookup returns the addresses of a name in the host's DNS table.
func (c Client) Lookup(ctx context.Context, name string) (Response[Addresses], error) {
	return callRaw[Addresses](ctx, c, "GET", "/lookup?"+url.Values{"name": {name}}.Encode(), nil)
}

// DNSArgs returns the flags of `docker run` that select the mesh's DNS server, separated by spaces.
func (c Client) DNSArgs(ctx context.Context) (string, error) {
	return call[string](ctx, c, "GET", "/dns-args", nil)
}
