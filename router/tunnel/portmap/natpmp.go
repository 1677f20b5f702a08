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
	// natpmpTimeout is the wait for one response, which gateways send immediately. No context interrupts it.
	natpmpTimeout = time.Second
	// announcementAddr is where gateways announce a restart or a new address (RFC 6886, section 3.2.1).
	announcementAddr = "224.0.0.1:5350"
)

// natPMP is the gatewayClient for NAT-PMP (RFC 6886).
type natPMP struct {
	client    *natpmp.Client
	place     Place
	localPort int
	epoch     uint32    // the gateway's seconds since it last lost its mappings
	epochAt   time.Time // when it reported epoch
}

func connectNATPMP(_ context.Context, at Place, port int) (gatewayClient, netip.Addr, error) {
	c := natpmp.NewClientWithLocalAndTimeout(at.Gateway.AsSlice(), at.Host.AsSlice(), natpmpTimeout)
	r, err := c.GetExternalAddress()
	if err != nil {
		return nil, netip.Addr{}, fmt.Errorf("NAT-PMP: %w", err)
	}
	return natPMP{c, at, port, r.SecondsSinceStartOfEpoc, time.Now()}, netip.AddrFrom4(r.ExternalIPAddress), nil
}

func (n natPMP) addMapping(ctx context.Context, transport string, wanted uint16) (uint16, time.Duration, error) {
	if ctx.Err() != nil {
		return 0, 0, ctx.Err()
	}

	resp, err := n.client.AddPortMapping(transport, n.localPort, int(wanted), int(leaseTime/time.Second))
	if err == nil && resp.PortMappingLifetimeInSeconds == 0 {
		err = errors.New("the gateway granted a lifetime of 0 s")
	}
	if err != nil {
		return 0, 0, fmt.Errorf("NAT-PMP: %w", err)
	}
	return resp.MappedExternalPort, time.Duration(resp.PortMappingLifetimeInSeconds) * time.Second, nil
}

func (n natPMP) deleteMapping(_ context.Context, transport string, _ uint16) error {
	// A lifetime of zero deletes the mapping of the internal port.
	_, err := n.client.AddPortMapping(transport, n.localPort, 0, 0)
	return err
}

// mappingIntact detects a restart by the epoch, with the tolerance of RFC 6886, section 3.6.
func (n natPMP) mappingIntact(_ context.Context, outside netip.AddrPort) bool {
	minEpoch := float64(n.epoch) + time.Since(n.epochAt).Seconds()*7/8 - 2
	r, err := n.client.GetExternalAddress()
	return err == nil && netip.AddrFrom4(r.ExternalIPAddress) == outside.Addr() &&
		float64(r.SecondsSinceStartOfEpoc) >= minEpoch
}

// mappingTarget returns this host's present address, because a request can concern only the mappings of its sender.
func (n natPMP) mappingTarget(context.Context, uint16) (netip.Addr, bool) { return n.place.Host, false }

// watchAnnouncements does not parse announcements: anyone on the LAN can forge one, so the gateway is queried anyway.
func (n natPMP) watchAnnouncements(ctx context.Context, announced func()) error {
	// The port is shared with other NAT-PMP clients.
	conn, err := new(net.ListenConfig).ListenPacket(ctx, "udp4", announcementAddr)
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
		if from.Addr() == n.place.Gateway {
			announced()
		}
	}
}
