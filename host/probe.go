package host

import (
	"context"
	"net"
	"net/netip"

	"weft/host/probe"
)

// Outcome is the result of a TCP probe.
type Outcome int

const (
	// Answered means that the handshake was answered: for ProbeOutbound by a SYN-ACK or a reset,
	// for ProbeInbound by a SYN-ACK.
	Answered = Outcome(probe.Answered)
	// Unanswered means that the SYN crossed the container's interface, and no reply did.
	Unanswered = Outcome(probe.Unanswered)
	// Refused means that the container answered an inbound SYN with a reset.
	Refused = Outcome(probe.Refused)
	// NotSent means that an outbound SYN never left the container.
	NotSent = Outcome(probe.NotSent)
	// ReplyDropped means that the reply to an outbound SYN entered the container, but never reached
	// the socket.
	ReplyDropped = Outcome(probe.ReplyDropped)
)

// ProbeOutbound connects from inside a container while it watches the host's end of the container's
// veth pair, which tells a firewall in the container from a silent destination. It closes the
// connection without sending data. ctx must have a deadline.
func (h *Host) ProbeOutbound(ctx context.Context, netNS, key string, to netip.AddrPort) (Outcome, error) {
	outcome, err := probe.Outbound(ctx, netNS, VethName(key), to)
	return Outcome(outcome), err
}

// ProbeInbound tests which of a container's TCP ports accept connections from a mesh address. It
// sends SYNs into the container's veth pair and resets each handshake before it completes, so
// applications see no connection and no second container is needed. mac is InterfaceState.MAC.
func (h *Host) ProbeInbound(
	ctx context.Context, key string, mac net.HardwareAddr, from netip.Addr, to []netip.AddrPort,
) (map[netip.AddrPort]Outcome, error) {
	found, err := probe.Inbound(ctx, VethName(key), mac, from, to)
	if err != nil {
		return nil, err
	}
	outcomes := map[netip.AddrPort]Outcome{}
	for at, outcome := range found {
		outcomes[at] = Outcome(outcome)
	}
	return outcomes, nil
}
