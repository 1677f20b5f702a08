package host

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"weft/host/internal/foreign"
)

// ErrBlocked indicates that another firewall drops mesh traffic.
var ErrBlocked = errors.New("container packets are dropped")

// blocked reports firewalls that drop mesh traffic and that weft cannot open itself.
func blocked(c Config) error {
	ipv4 := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	if len(c.Covered) > 0 {
		ipv4 = slices.MinFunc(c.Covered, func(a, b netip.Prefix) int { return a.Bits() - b.Bits() })
	}
	found, err := foreign.MeshObstacles(foreign.Mesh{
		Node:       c.Node.Enabled || len(c.exits.all) > 0,
		IPv4:       ipv4,
		IPv6:       c.IPv6.Prefix(),
		Control:    c.ControlPrefix,
		GossipPort: uint16(c.GossipPort),
	})
	if len(found) == 0 {
		return err
	}
	var what []string
	for _, o := range found {
		what = append(what, o.What)
	}
	return errors.Join(err,
		&hintError{fmt.Errorf("%w by %s", ErrBlocked, strings.Join(what, ", ")), foreign.Advice(found...)})
}

// Closing describes a host firewall that may drop incoming traffic to a port, and the command that opens the port.
type Closing struct{ What, Open string }

// ClosingUDP returns the chains that may drop incoming traffic to a UDP port. It evaluates only conditions on
// ports, so the port may be reachable anyway.
func (h *Host) ClosingUDP(port int) (out []Closing, err error) {
	found, err := foreign.UDPObstacles(port)
	for _, o := range found {
		out = append(out, Closing{o.What, foreign.Advice(o)})
	}
	return out, err
}

// MayMasquerade reports whether any source NAT rule, of nftables or either iptables, may apply to
// packets that leave this host from an IPv4 address. Conditions that it does not understand count as
// met, so false is certain.
func (h *Host) MayMasquerade(source netip.Addr) (bool, error) { return foreign.MayMasquerade(source) }

// DockerHasIPv6NAT reports whether Docker may translate IPv6 addresses. Before version 27, it does not by default.
func (h *Host) DockerHasIPv6NAT() (bool, error) { return foreign.DockerHasIPv6NAT() }
