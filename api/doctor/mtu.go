package doctor

import (
	"fmt"
	"net/netip"
	"slices"

	"weft/api/report"
)

// wireGuardOverhead is the most that WireGuard adds to a packet, in bytes.
const wireGuardOverhead = 80

// MTUProbe is the result of probing the path MTU to another host.
type MTUProbe struct {
	Host    string
	MTU     int // inside the tunnel, in bytes; 0: the probes were not answered
	Largest int // what this host's own interfaces allow
}

// ExamineMTUs lists the paths whose MTU is lower than this host's interfaces allow. That is not a fault,
// since routes follow it. The check of the links reports silent hosts, and MTUs that are too low.
func ExamineMTUs(probes []MTUProbe) []Result {
	var lower []string
	for _, p := range probes {
		if p.MTU >= minIPv6MTU && p.MTU < p.Largest {
			lower = append(lower, fmt.Sprintf("%s (%d of %d bytes)", p.Host, p.MTU, p.Largest))
		}
	}
	if len(lower) == 0 {
		return nil
	}
	slices.Sort(lower)
	return []Result{Good("mtu", "routes follow a lower path MTU to "+abridgedList(lower))}
}

// lowMTUResult reports a tunnel whose MTU is too low for IPv6, and names the local interface if that is the cause.
func (f Facts) lowMTUResult(c report.Connection) Result {
	host, iface := f.displayName(c), f.NarrowInterfaces[c.Peer]
	text := fmt.Sprintf("the path MTU to %s is only %d bytes", host, c.MTU)
	required := fmt.Sprintf(", but control traffic requires %d", minIPv6MTU)
	raise := fmt.Sprintf("raise the MTU of the network between the hosts to at least %d bytes; "+
		"raise an interface's MTU only if its network supports it", minIPv6MTU+wireGuardOverhead)

	at, err := netip.ParseAddrPort(c.Endpoint)
	if iface == "" || err != nil {
		return Bad("mtu", text+required, raise)
	}

	cause := ": the tunnel runs through the interface " + iface
	move := fmt.Sprintf("to move it to another network, run `weft set --advertise-address ADDRESS,…` on %s, with its "+
		"private and public addresses except %v: see docs/paths.md#leave-another-vpn; otherwise %s",
		host, at.Addr(), raise)

	// Hosts may meet only through a VPN with IPv6's minimum MTU, such as Tailscale. Control traffic is fragmented to
	// fit a local interface, so only the containers' IPv6 suffers.
	fitsVPN := c.MTU >= minIPv6MTU-wireGuardOverhead
	if fitsVPN && !f.Report.Router.IPv6Range.IsValid() {
		return Note("mtu", text+", which is too low for IPv6 networks"+cause, move)
	}
	return Bad("mtu", text+required+cause, move)
}
