package subnetroutes

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"weft/api/doctor"
	"weft/api/report"
	"weft/host"
	"weft/internal/prefixes"
	"weft/internal/shell"
	"weft/peer"
	"weft/router/payload"
)

// PortRoutes returns the routes of a container with these addresses. It keeps them while they are down, so that its
// packets are rejected instead of following its default route.
//
// On a gateway, a container with a default route reaches the prefix already, including the host's own address there.
// So the route is only a fallback.
func (p Plan) PortRoutes(addrs []netip.Prefix) (out []host.InterfaceRoute) {
	for _, r := range p.routes {
		// The subnets that the gateway in use serves come first, so the container sends from one of those if it can.
		for _, subnet := range r.routedSubnets {
			if i := slices.IndexFunc(addrs, func(a netip.Prefix) bool { return a.Masked() == subnet }); i >= 0 {
				out = append(out, host.InterfaceRoute{Prefix: r.Prefix, Source: addrs[i].Addr(), Fallback: r.isOwn})
				break
			}
		}
	}
	return out
}

// ClientPrefixes returns the allowed IPs that a WireGuard client in these subnets needs for the routes. They omit its
// endpoint, which may be invalid, because the tunnel would be routed through itself.
func (p Plan) ClientPrefixes(subnets []netip.Prefix, endpoint netip.Addr) (out []netip.Prefix, warnings []string) {
	for _, r := range p.PortRoutes(subnets) {
		// Clients keep their endpoint out of a default route themselves. The IPv6 default route keeps IPv6 traffic from
		// bypassing the tunnel.
		if r.Prefix == host.Internet {
			out = append(out, host.Internet, netip.PrefixFrom(netip.IPv6Unspecified(), 0))
			warnings = append(warnings, fullTunnelWarning)
			continue
		}

		out = append(out, prefixes.Subtract(r.Prefix, []netip.Prefix{prefixes.Host(endpoint)})...)
		if r.Prefix.Contains(endpoint) {
			warnings = append(warnings,
				fmt.Sprintf("the route %v contains the endpoint, so AllowedIPs omits %v", r.Prefix, endpoint))
		}
	}
	return prefixes.Sorted(out), warnings
}

// Report describes the routes of all hosts, sorted by prefix.
func (p Plan) Report() (out []report.Route) {
	for _, r := range p.routes {
		out = append(out, r.Route)
	}
	return out
}

// Notices describes the routes that should carry traffic from this host, but do not.
func (p Plan) Notices() (out []report.Notice) {
	for _, r := range p.routes {
		n := report.Notice{
			Code:    report.NoticeRouteDown,
			Message: fmt.Sprintf("the route to %v is %s: %s", r.Prefix, r.State, r.Reason),
		}

		// A route that this host merely does not accept gets no notice, because that is the default.
		switch {
		case r.isOwn && r.State == report.RouteRefused:
			n.Hint = "weft hide --route " + r.Prefix.String()
		case r.refusal.takenByDocker:
			n.Hint = r.refusal.hint
		case r.State == report.RouteDown:
			n.Hint = r.downHint()
		case r.State == report.RouteAccepted && r.Reason != "":
			n.Message = fmt.Sprintf("the route to %v is down for some containers: %s", r.Prefix, r.Reason)
			n.Hint = sameNetworksHint
		default:
			continue
		}
		out = append(out, n)
	}
	return append(out, p.exit.notices()...)
}

const sameNetworksHint = "advertise it for the same networks on all of its gateways"

func (r route) downHint() string {
	if r.isOwn {
		return fmt.Sprintf("check `ip route get %v` and that interface", r.Prefix.Addr().Next())
	}
	return "run `weft doctor` on " + strings.Join(r.Gateways, " or ")
}

// Explain reports what this host does with a connection from one of its mesh addresses. The text completes a sentence
// about the connection. via is the gateway in use, unless that is this host. found is false if no host advertises the
// target.
func (p Plan) Explain(source, target netip.Addr) (result doctor.Result, via peer.ID, found bool) {
	var r route
	// More specific routes come later, so the last match wins, except that a refused route never replaces a usable one.
	// The exit counts only for the subnets that it is routed in.
	for _, other := range p.routes {
		overrides := !found || r.State == report.RouteRefused || other.State != report.RouteRefused
		applies := other.Prefix != host.Internet || slices.Contains(other.routedSubnets, p.subnetOf(source))
		if overrides && applies && prefixes.AnyContains(other.destinations, target) {
			r, found = other, true
		}
	}

	result = doctor.Result{Check: "route"}
	switch {
	case !found && p.declinesExit(source, target):
		network := p.networkOf(source, host.Internet)
		result.Text = fmt.Sprintf("does not use the exit node: this host's --accept-exit does not list %s; "+
			"adding it gives that whole network internet access", network)
		result.Try = "weft set --accept-exit=" + strings.Join(append(slices.Clip(p.exit.listed), network), ",")
		found = true
	case !found:
	case r.State == report.RouteRefused:
		result.Text = fmt.Sprintf("does not use the route %v: %s", r.Prefix, r.Reason)
		result.Try = r.refusal.hint
	case r.State == report.RouteDown:
		result.Text, result.Try = fmt.Sprintf("is rejected: the route %v is down: %s", r.Prefix, r.Reason), r.downHint()
	case prefixes.AnyContains(r.sources, source):
		result.OK = true
		result.Text = fmt.Sprintf("uses the route %v via %s, which masquerades it", r.Prefix, r.Gateway)
	default:
		// The route is up, but not for the source's network. The hint repeats the present networks, because the command
		// replaces the list.
		served := slices.Compact(slices.Sorted(slices.Values(slices.Concat(r.offeredNetworks, r.inheritedNetworks))))
		result.Text = fmt.Sprintf("has no route: %s advertises %v only for %s",
			r.Gateway, r.Prefix, strings.Join(served, ", "))
		wanted := append(slices.Clip(r.offeredNetworks), p.networkOf(source, r.Prefix))
		result.Try = fmt.Sprintf("on %s: weft expose --route %v --network %s",
			r.Gateway, r.Prefix, shell.Quote(strings.Join(wanted, ",")))
	}

	if r.isOwn {
		result.Text += " (a container with a default route uses that instead)"
	}
	return result, p.Via[r.Prefix], found
}

// subnetOf returns the most specific subnet that contains an address, or the zero prefix.
func (p Plan) subnetOf(a netip.Addr) (subnet netip.Prefix) {
	for _, s := range p.knownSubnets {
		if s.Contains(a) && s.Bits() > subnet.Bits() {
			subnet = s
		}
	}
	return subnet
}

// networkOf returns how a route to prefix can name the network of an address.
func (p Plan) networkOf(a netip.Addr, prefix netip.Prefix) string {
	subnet := p.subnetOf(a)
	if name := p.networks.Name(subnet); name != "" && (payload.Route{Prefix: prefix, Network: name}).Valid() {
		return name
	}
	if !subnet.IsValid() {
		return "NETWORK"
	}
	return subnet.String()
}
