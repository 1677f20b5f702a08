// Package probe tests TCP connections to and from a container, through a packet socket on the host's end of its veth
// pair. It changes no configuration, keeps no state, and supports only IPv4.
package probe

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"weft/host/internal/nft"
	"weft/host/netns"
)

// Outcome is the result of a TCP probe.
type Outcome int

const (
	// Answered means that the handshake was answered: for Outbound by a SYN-ACK or a reset,
	// for Inbound by a SYN-ACK.
	Answered Outcome = iota
	// Unanswered means that the SYN crossed the container's interface, and no reply did.
	Unanswered
	// Refused means that the container answered an inbound SYN with a reset.
	Refused
	// NotSent means that an outbound SYN never left the container.
	NotSent
	// ReplyDropped means that the reply to an outbound SYN entered the container, but never reached
	// the socket.
	ReplyDropped
)

// Outbound connects from inside a container while it watches the host's end of the container's
// veth pair, which tells a firewall in the container from a silent destination. It closes the
// connection without sending data. ctx must have a deadline.
func Outbound(ctx context.Context, netNS, veth string, to netip.AddrPort) (Outcome, error) {
	tap, err := OpenTap(veth, to.Port())
	if err != nil {
		return 0, err
	}
	defer tap.Close()

	// A failed connection is a result of the probe. err is for a failure to enter the namespace.
	var dialErr error
	err = netns.RunInside(netNS, func() error {
		var conn net.Conn
		if conn, dialErr = new(net.Dialer).DialContext(ctx, "tcp4", to.String()); dialErr == nil {
			conn.Close()
		}
		return nil
	})
	if err != nil || dialErr == nil {
		return Answered, err
	}

	// The tap has queued the handshake's segments meanwhile. They show how far the attempt got.
	var sent, replied bool
	err = tap.readSegments(time.Now().Add(tapDrainTimeout), func(s Segment) bool {
		sent, replied = sent || s.To == to, replied || s.From == to
		return sent && replied
	})

	// A refusal comes from the destination only if the SYN has left the container.
	switch {
	case !sent:
		return NotSent, err
	case errors.Is(dialErr, syscall.ECONNREFUSED):
		return Answered, err
	case replied:
		return ReplyDropped, err
	}
	return Unanswered, err
}

const (
	// tapDrainTimeout is how long segments that are already queued on a tap are read.
	tapDrainTimeout = 100 * time.Millisecond
	// Inbound sends a SYN up to inboundTries times, and waits inboundReplyTimeout after each.
	inboundTries        = 3
	inboundReplyTimeout = 400 * time.Millisecond
)

// Inbound tests which of a container's TCP ports accept connections from a mesh address. It
// sends SYNs into the container's veth pair and resets each handshake before it completes, so
// applications see no connection and no second container is needed. mac is that of the container's end.
func Inbound(
	ctx context.Context, veth string, mac net.HardwareAddr, from netip.Addr, to []netip.AddrPort,
) (map[netip.AddrPort]Outcome, error) {
	// The port is above Linux's default range of ephemeral ports, so that it is unlikely to match a connection of the
	// real owner of the address.
	source := netip.AddrPortFrom(from, uint16(61000+rand.IntN(4000)))
	tap, err := OpenTap(veth, source.Port())
	if err != nil {
		return nil, err
	}
	defer tap.Close()

	outcomes := map[netip.AddrPort]Outcome{}
	for _, target := range to {
		outcomes[target] = Unanswered
	}

	// Each round sends a SYN to every port that has not answered yet, and then collects the replies.
	seq := rand.Uint32()
	pending := slices.Clone(to)
	for try := 0; try < inboundTries && len(pending) > 0; try++ {
		for _, target := range pending {
			err = errors.Join(err, tap.Send(mac, Segment{source, target, nft.FlagSYN}, seq))
		}

		var resetErr error
		readErr := tap.readSegments(time.Now().Add(inboundReplyTimeout), func(s Segment) bool {
			if s.To != source || !slices.Contains(pending, s.From) {
				return false
			}

			// The tap sees only SYNs and resets. A SYN-ACK means that the port is open, and is answered with a reset.
			outcomes[s.From] = Refused
			if s.Flags&nft.FlagSYN != 0 {
				outcomes[s.From] = Answered
				resetErr = errors.Join(resetErr, tap.Send(mac, Segment{source, s.From, nft.FlagRST}, seq+1))
			}
			pending = slices.DeleteFunc(pending, func(at netip.AddrPort) bool { return at == s.From })
			return len(pending) == 0
		})
		if err = errors.Join(err, readErr, resetErr, ctx.Err()); err != nil {
			return nil, fmt.Errorf("probe ports: %w", err)
		}
	}
	return outcomes, nil
}
