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

// blocked reports firewalls that drop mesh traffic and that weft cannot open itself. ipv6 means that the
// mesh forwards it.
func blocked(node, ipv6 bool) error {
	found, err := foreign.MeshObstacles(node, ipv6)
	var what, commands []string
	for _, o := range found {
		if !slices.Contains(commands, o.Command) { // chains of firewalld have one
			what, commands = append(what, o.What), append(commands, o.Command)
		}
	}
	if len(what) > 0 {
		return errors.Join(err,
			&hintError{fmt.Errorf("%w by %s", ErrBlocked, strings.Join(what, ", ")), strings.Join(commands, " && ")})
	}
	return err
}

// Closing describes a host firewall that may drop incoming traffic to a port, and the command that opens the port.
type Closing struct{ What, Open string }

// ClosingUDP returns the chains that may drop incoming traffic to a UDP port. It evaluates neither jumps nor
// conditions, so the result is meaningful only if the port is known to be unreachable.
func (h *Host) ClosingUDP(port int) (out []Closing, err error) {
	found, err := foreign.UDPObstacles(port)
	for _, o := range found {
		out = append(out, Closing{o.What, o.Command})
	}
	return out, err
}

// MayMasquerade reports whether any source NAT rule, of nftables or either iptables, may apply to
// packets that leave this host from an IPv4 address. Conditions that it does not understand count as
// met, so false is certain.
func (h *Host) MayMasquerade(source netip.Addr) (bool, error) { return foreign.MayMasquerade(source) }
