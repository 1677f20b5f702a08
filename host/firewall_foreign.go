package host

import (
	"net/netip"

	"weft/host/internal/foreign"
)

// Blocker describes a host firewall that may drop incoming traffic to a port, and the command that opens the port.
type Blocker struct{ What, Open string }

// UDPBlockers returns the chains that may drop incoming traffic to a UDP port. It evaluates only conditions on
// ports, so the port may be reachable anyway.
func (h *Host) UDPBlockers(port int) (out []Blocker, err error) {
	found, err := foreign.UDPObstacles(port)
	for _, o := range found {
		out = append(out, Blocker{o.What, foreign.Advice(o)})
	}
	return out, err
}

// MayMasquerade reports whether any source NAT rule, of nftables or either iptables, may apply to
// packets that leave this host from an IPv4 address. Conditions that it does not understand count as
// met, so false is certain.
func (h *Host) MayMasquerade(source netip.Addr) (bool, error) { return foreign.MayMasquerade(source) }

// DockerHasIPv6NAT reports whether Docker may translate IPv6 addresses. Before version 27, it does not by default.
func (h *Host) DockerHasIPv6NAT() (bool, error) { return foreign.DockerHasIPv6NAT() }

// ClusterIPs returns the IPv4 addresses of the Kubernetes Services that kube-proxy translates on this host.
func (h *Host) ClusterIPs() ([]netip.Addr, error) { return foreign.ClusterIPs() }
