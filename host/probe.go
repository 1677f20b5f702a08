package host

import (
	"context"
	"net"
	"net/netip"

	"weft/host/probe"
)

// ProbeOutbound connects from inside a container while it watches the host's end of the container's
// veth pair, which tells a firewall in the container from a silent destination. It closes the
// connection without sending data. ctx must have a deadline.
func (h *Host) ProbeOutbound(ctx context.Context, netNS, key string, to netip.AddrPort) (probe.Outcome, error) {
	return probe.Outbound(ctx, netNS, VethName(key), to)
}

// ProbeInbound tests which of a container's TCP ports accept connections from a mesh address. It
// sends SYNs into the container's veth pair and resets each handshake before it completes, so
// applications see no connection and no second container is needed. mac is InterfaceState.MAC.
func (h *Host) ProbeInbound(
	ctx context.Context, key string, mac net.HardwareAddr, from netip.Addr, to []netip.AddrPort,
) (map[netip.AddrPort]probe.Outcome, error) {
	return probe.Inbound(ctx, VethName(key), mac, from, to)
}
