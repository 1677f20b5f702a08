package wgclients

import (
	"cmp"
	"crypto/ecdh"
	"encoding/base64"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"weft/api"
	"weft/api/routerclient"
	"weft/dns"
	"weft/dns/directory"
	"weft/internal/prefixes"
	"weft/peer"
	"weft/router/names/dnsrewrite"
)

// Gateway describes this host and its mesh, as far as a new client depends on them.
type Gateway struct {
	Key       peer.Key            // public key of the device
	Port      int                 // its UDP port
	Endpoints []netip.AddrPort    // as advertised
	HostKeys  map[peer.Key]string // the name of each known host, including this one, by its key

	Range, DefaultSubnet netip.Prefix // invalid while unknown
	Networks             directory.Networks
	// Routes returns the prefixes outside the mesh for a client with these subnets and endpoint. It may be nil.
	Routes func(subnets []netip.Prefix, endpoint netip.Addr) (prefixes []netip.Prefix, warnings []string)

	Domain    string          // the mesh's DNS domain, without the trailing dot
	ServesDNS bool            // clients can query the DNS server
	Forwards  bool            // it has upstream servers
	Names     map[string]bool // the names of everything except clients, without the domain

	DNSRewrites dnsrewrite.Rules
}

// clientSpec is a validated routerclient.ClientRequest.
type clientSpec struct {
	name     string
	key      peer.Key
	subnets  []netip.Prefix
	routes   []netip.Prefix
	lifetime time.Duration // zero: unlimited
	endpoint string
	warnings []string
}

const (
	maxNetworks = 16 // of one client
	newKeyTip   = "generate a key on the device with `wg genkey | tee private.key | wg pubkey`, or omit --public-key"
)

// parseRequest validates a request for a new client, and fills in the defaults. The result also has warnings about a
// configuration that will work only in part.
func (g Gateway) parseRequest(req routerclient.ClientRequest) (want clientSpec, err error) {
	if want.name, err = g.parseName(req.Name); err != nil {
		return want, err
	}
	if want.key, err = g.parseKey(req.PublicKey); err != nil {
		return want, err
	}
	if want.subnets, err = g.parseNetworks(req.Networks); err != nil {
		return want, err
	}
	if req.Expires != "" {
		if want.lifetime, err = time.ParseDuration(req.Expires); err != nil || want.lifetime <= 0 {
			return want, api.BadRequest("for example 90m or 720h", "%q is not a positive duration", req.Expires)
		}
	}

	if req.Endpoint != "" {
		want.endpoint, err = g.parseEndpoint(strings.TrimSpace(req.Endpoint))
	} else {
		want.endpoint, want.warnings, err = g.defaultEndpoint()
	}
	if err != nil {
		return want, err
	}

	endpointAddr, _ := netip.ParseAddrPort(want.endpoint) // invalid if it is a name
	if prefixes.AnyContains(want.subnets, endpointAddr.Addr()) {
		return want, api.BadRequest("pass an address outside the mesh with --endpoint",
			"the endpoint %v is in one of the client's networks, so the tunnel would be routed through itself",
			endpointAddr)
	}

	// While connected, the client resolves names through this host, which would give it a mesh address for the
	// endpoint.
	if name, _, _ := net.SplitHostPort(want.endpoint); g.DNSRewrites.Target(name) != "" {
		want.warnings = append(want.warnings, fmt.Sprintf("--dns-rewrite matches the endpoint, so a client that "+
			"resolves it again while connected is cut off: add %s= to that setting, or use another name", name))
	}

	// The client also gets the routes that lead from its networks to the outside.
	if g.Routes != nil {
		routes, warnings := g.Routes(want.subnets, endpointAddr.Addr())
		want.routes, want.warnings = routes, append(want.warnings, warnings...)
	}

	switch {
	case !g.ServesDNS:
		want.warnings = append(want.warnings,
			"the client cannot resolve mesh names, because this host runs with --no-dns or --dns-listen-address, "+
				"or cannot redirect DNS queries, as in an unprivileged system container")
	case !g.Forwards:
		want.warnings = append(want.warnings, "this host has no upstream DNS server, so the client can resolve only "+
			"mesh names while it is connected; remove the DNS line to keep its own resolver")
	}
	return want, nil
}

// shortName returns a name in lower case and without a mesh domain.
func (g Gateway) shortName(name string) string {
	name = strings.TrimSuffix(strings.ToLower(name), ".")
	return strings.TrimSuffix(strings.TrimSuffix(name, "."+g.Domain), "."+g.searchDomain())
}

// searchDomain returns the domain that clients use. Their resolvers reserve .local for multicast DNS.
func (g Gateway) searchDomain() string {
	return cmp.Or(strings.TrimSuffix(dns.SecondDomain(g.Domain), "."), g.Domain)
}

// parseName returns the name of a new client as a single label. It must not be the name of a container or a static
// record in the mesh, because a name selects workloads in DNS answers and in access rules. Other clients' names are not
// checked here.
func (g Gateway) parseName(text string) (string, error) {
	const tip = "use a single DNS label, such as laptop or ada-phone"
	name := g.shortName(text)
	if strings.Contains(name, ".") {
		return "", api.BadRequest(tip, "the client name %q contains a dot", text)
	}
	if _, err := dns.ParseName(name, g.Domain); err != nil {
		return "", api.BadRequest(tip, "%v", err)
	}

	if g.Names[name] {
		return "", api.Conflict(
			"choose another name; `weft status dns` lists those in use, except those of stopped containers",
			"the name %s is in use, and the client would share its traffic and its access",
			name)
	}
	return name, nil
}

func (g Gateway) parseKey(text string) (k peer.Key, err error) {
	b, err := base64.StdEncoding.DecodeString(strings.TrimSpace(text))
	if err != nil || len(b) != len(k) || !isPublicKey(peer.Key(b)) {
		// The text is not quoted, since it may be a private key.
		return k, api.BadRequest(newKeyTip, "the public key is not a WireGuard public key: 44 characters of base64")
	}
	if name, taken := g.HostKeys[peer.Key(b)]; taken {
		return k, api.Conflict(newKeyTip, "this public key belongs to the host %s", name)
	}
	return peer.Key(b), nil
}

// isPublicKey rejects points of low order, with which no handshake succeeds, and keys with the unused top bit set,
// which would be a second spelling of another key (RFC 7748, sections 5 and 6.1).
func isPublicKey(k peer.Key) bool {
	scalar, err := ecdh.X25519().NewPrivateKey(make([]byte, len(k))) // clamped to a multiple of the cofactor
	if err != nil || k[31]&0x80 != 0 {
		return false
	}

	point, err := ecdh.X25519().NewPublicKey(k[:])
	if err == nil {
		_, err = scalar.ECDH(point)
	}
	return err == nil
}

// parseNetworks returns the subnets of the networks, in the given order.
func (g Gateway) parseNetworks(networks []string) (subnets []netip.Prefix, err error) {
	if !g.Range.IsValid() || !g.DefaultSubnet.IsValid() {
		return nil, api.Conflict("`weft status` shows whether it has joined a mesh",
			"this host has no address range to allocate from")
	}
	if len(networks) == 0 {
		return []netip.Prefix{g.DefaultSubnet}, nil
	}

	for _, text := range networks {
		subnet, err := g.parseNetwork(strings.TrimSpace(text))
		if err != nil {
			return nil, err
		}

		// A client's addresses are allocated from the mesh's range.
		if !prefixes.Contains(g.Range, subnet) {
			return nil, api.BadRequest("clients can join only networks within that range",
				"the subnet %v is outside the mesh's range %v", subnet, g.Range)
		}
		if !slices.Contains(subnets, subnet) {
			subnets = append(subnets, subnet)
		}
	}

	if len(subnets) > maxNetworks {
		return nil, api.BadRequest("add a second client", "a client can join at most %d networks", maxNetworks)
	}
	return subnets, nil
}

// parseNetwork returns the subnet for one value of --network: a subnet in CIDR notation, optionally after "net:", or
// the name of a network.
func (g Gateway) parseNetwork(text string) (netip.Prefix, error) {
	if p, err := netip.ParsePrefix(strings.TrimPrefix(text, "net:")); err == nil {
		if p != p.Masked() {
			return p, api.BadRequest(fmt.Sprintf("did you mean %v?", p.Masked()), "%v is not a subnet", p)
		}
		return p, nil
	}

	// The name of a network has several subnets while its hosts disagree. DefaultNetwork then means the default subnet.
	// So does "default", unless a network has that name.
	switch subnets := slices.Compact(slices.Clone(g.Networks.Subnets(text))); {
	case text == directory.DefaultNetwork && len(subnets) != 1:
		return g.DefaultSubnet, nil
	case len(subnets) == 1:
		return subnets[0], nil
	case len(subnets) > 1:
		return netip.Prefix{}, api.BadRequest("pass one of the subnets instead of the name",
			"the network %s has several subnets: %v", text, subnets)
	case text == "default" || text == "net:default":
		return g.DefaultSubnet, nil
	}

	known := []string{directory.DefaultNetwork}
	for _, n := range g.Networks.All() {
		known = append(known, n.Name)
	}
	slices.Sort(known)
	return netip.Prefix{}, api.NotFound("pass a subnet, or one of: "+strings.Join(slices.Compact(known), ", "),
		"the mesh has no network named %q", text)
}

// parseEndpoint returns HOST[:PORT] as the value of an Endpoint line.
func (g Gateway) parseEndpoint(text string) (string, error) {
	bad := api.BadRequest("for example vpn.example.com, 203.0.113.7:6783 or [2001:db8::7]:6783",
		"%q is not an endpoint", text)

	name, portText, err := net.SplitHostPort(text)
	// There is no port, so the gateway's own applies. An IPv6 address may still be in brackets.
	if err != nil {
		name, portText = strings.TrimSuffix(strings.TrimPrefix(text, "["), "]"), strconv.Itoa(g.Port)
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil || port == 0 {
		return "", bad
	}

	if a, err := netip.ParseAddr(name); err == nil {
		if a.IsUnspecified() || a.IsMulticast() || a.Zone() != "" {
			return "", bad
		}
		return netip.AddrPortFrom(a.Unmap(), uint16(port)).String(), nil
	}

	fqdn, err := dns.ParseTarget(name)
	// A name of only digits and dots is a mistyped IPv4 address.
	if err != nil || strings.Trim(name, "0123456789.") == "" {
		return "", bad
	}
	return fmt.Sprintf("%s:%d", strings.TrimSuffix(fqdn, "."), port), nil
}

// defaultEndpoint chooses among the advertised endpoints: a public one if possible, and IPv4, which every network
// that a laptop visits has.
func (g Gateway) defaultEndpoint() (endpoint string, warnings []string, err error) {
	const tip = "pass the address at which the client reaches this host with --endpoint"
	if len(g.Endpoints) == 0 {
		return "", nil, api.BadRequest(tip, "this host has no address for the client to connect to")
	}

	// The lowest rank wins, and a private address weighs more than IPv6.
	const ipv6, private = 1, 2
	rank := func(e netip.AddrPort) (n int) {
		a := e.Addr().Unmap()
		if a.Is6() {
			n += ipv6
		}
		if !a.IsGlobalUnicast() || prefixes.IsPrivate(a) {
			n += private
		}
		return n
	}

	best := slices.MinFunc(g.Endpoints, func(a, b netip.AddrPort) int { return rank(a) - rank(b) })
	if rank(best) >= private {
		warnings = []string{fmt.Sprintf("the endpoint %v is a private address; "+
			"to connect from another network, change the Endpoint line or use --endpoint", best)}
	}
	return best.String(), warnings, nil
}
