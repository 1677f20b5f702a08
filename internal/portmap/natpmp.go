package portmap

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	natpmp "github.com/jackpal/go-nat-pmp"
)

const (
	// natpmpTime is for one response, which gateways send immediately. Nothing interrupts the wait for it.
	natpmpTime = time.Second
	// announcements is where gateways announce a restart or a new address (RFC 6886, section 3.2.1).
	announcements = "224.0.0.1:5350"
)

type natPMP struct {
	client  *natpmp.Client
	at      Place
	port    int
	epoch   uint32    // the gateway's seconds since it last lost its mappings,
	epochAt time.Time // and when it reported them
}

func speakNATPMP(_ context.Context, at Place, port int) (protocol, netip.Addr, error) {
	c := natpmp.NewClientWithLocalAndTimeout(at.Gateway.AsSlice(), at.Host.AsSlice(), natpmpTime)
	r, err := c.GetExternalAddress()
	if err != nil {
		return nil, netip.Addr{}, fmt.Errorf("NAT-PMP: %w", err)
	}
	return natPMP{c, at, port, r.SecondsSinceStartOfEpoc, time.Now()}, netip.AddrFrom4(r.ExternalIPAddress), nil
}

func (n natPMP) open(ctx context.Context, transport string, wanted uint16) (uint16, time.Duration, error) {
	if ctx.Err() != nil {
		return 0, 0, ctx.Err()
	}

	resp, err := n.client.AddPortMapping(transport, n.port, int(wanted), int(leaseTime/time.Second))
	if err == nil && resp.PortMappingLifetimeInSeconds == 0 {
		err = errors.New("the gateway granted a lifetime of 0 s")
	}
	if err != nil {
		return 0, 0, fmt.Errorf("NAT-PMP: %w", err)
	}
	return resp.MappedExternalPort, time.Duration(resp.PortMappingLifetimeInSeconds) * time.Second, nil
}

func (n natPMP) close(_ context.Context, transport string, _ uint16) error {
	_, err := n.client.AddPortMapping(transport, n.port, 0, 0)
	return err
}

// intact detects a restart by the epoch, with the tolerance of RFC 6886, section 3.6.
func (n natPMP) intact(_ context.Context, outside netip.AddrPort) bool {
	least := float64(n.epoch) + time.Since(n.epochAt).Seconds()*7/8 - 2
	r, err := n.client.GetExternalAddress()
	return err == nil && netip.AddrFrom4(r.ExternalIPAddress) == outside.Addr() &&
		float64(r.SecondsSinceStartOfEpoc) >= least
}

// target returns this host's present address, because a request can concern only the mappings of its sender.
func (n natPMP) target(context.Context, uint16) (netip.Addr, bool) { return n.at.Host, false }

// watch does not parse announcements: anyone on the LAN can forge one, so the gateway is queried anyway.
func (n natPMP) watch(ctx context.Context, announced func()) error {
	// The port is shared with other NAT-PMP clients.
	conn, err := new(net.ListenConfig).ListenPacket(ctx, "udp4", announcements)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	for b := make([]byte, 1); ; {
		_, from, err := conn.(*net.UDPConn).ReadFromUDPAddrPort(b)
		if err != nil {
			return err
		}
		if from.Addr() == n.at.Gateway {
			announced()
		}
	}
}
