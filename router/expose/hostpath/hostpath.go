// Package hostpath tests the path from an exposed host's programs to the mesh, which a firewall can block and a VPN can
// divert. It changes nothing, and keeps no state.
package hostpath

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	"weft/api"
	"weft/host"
	"weft/internal/sockfd"
)

// queryTimeout is generous, because the query never leaves the host.
const queryTimeout = 3 * time.Second

// CheckDNS returns an error unless weft's DNS server answers the host. It queries the mesh's domain itself, because
// other names may wait for an upstream server.
func CheckDNS(ctx context.Context, domain string) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	resolver := net.Resolver{PreferGo: true, Dial: dialServer}
	_, err := resolver.LookupTXT(ctx, strings.TrimSuffix(domain, ".")+".")

	// The domain has no TXT record, but a negative answer proves the path too.
	failure, failed := errors.AsType[*net.DNSError](err)
	if !failed || failure.IsNotFound {
		return nil
	}
	return &api.Error{
		Msg: "this host cannot resolve mesh names: a query to weft's DNS server failed: " + failure.Err,
		HintText: fmt.Sprintf("in the host's firewall, allow UDP and TCP to %v on the interface %s, and the replies",
			host.ExposedDNS, host.ExposedLink),
	}
}

// dialServer selects the interface, as systemd-resolved does, so that a VPN's default route does not apply.
func dialServer(ctx context.Context, network, _ string) (net.Conn, error) {
	bind := func(fd int) error { return syscall.BindToDevice(fd, host.ExposedLink) }
	dialer := net.Dialer{Control: sockfd.Control(bind)}
	return dialer.DialContext(ctx, network, host.ExposedDNS.String())
}

// CheckRoute returns an error if another interface, such as that of a VPN with an exit node, gets the host's traffic
// to the subnet of an exposed address. weft does not add the suggested rule itself, because it would cut the host off
// from a VPN's networks that overlap the subnet. For that reason, do not call CheckRoute on a host with an overlap.
func CheckRoute(exposed netip.Prefix) error {
	link, _ := host.RouteTo(exposed.Addr())
	if slices.Contains([]string{"", "lo", host.ExposedLink, host.Bridge, host.Tunnel}, link) {
		return nil
	}

	// Priority 100 follows weft's rules and precedes Tailscale's. A VPN that names no priority gets a lower one.
	subnet := exposed.Masked()
	return &api.Error{
		Msg: fmt.Sprintf("this host's traffic to %v leaves by %s instead of entering the mesh", subnet, link),
		HintText: fmt.Sprintf("run `ip rule add to %v lookup main priority 100`, now and at every boot; "+
			"if the rule for %s has a lower number, use the number just below that one", subnet, link),
	}
}
