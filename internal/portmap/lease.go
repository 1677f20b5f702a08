package portmap

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"weft/internal/prefixes"
)

// transports are what weft's port is for: tunnels and joins.
var transports = []string{"udp", "tcp"}

// maxPorts is how many ports are tried: other hosts of the network may have the first ones.
const maxPorts = 8

// gatewayClient is a conversation with a gateway.
type gatewayClient interface {
	// addMapping asks for a port of the gateway to be forwarded here for leaseTime. It returns the port and the
	// lifetime that were granted: both may differ. errTaken: another host has the port.
	addMapping(ctx context.Context, transport string, wanted uint16) (uint16, time.Duration, error)
	deleteMapping(ctx context.Context, transport string, port uint16) error
	// mappingIntact reports whether the gateway answers, and still has that address and that mapping.
	mappingIntact(ctx context.Context, outside netip.AddrPort) bool
	// mappingTarget returns the host to which a port is forwarded, and whether the mapping is permanent. The address is
	// invalid if the gateway does not report it.
	mappingTarget(ctx context.Context, port uint16) (host netip.Addr, permanent bool)
	// watchAnnouncements calls announced when the gateway announces a change, until ctx ends. It may return early.
	watchAnnouncements(ctx context.Context, announced func()) error
}

// connectFunc begins a conversation with a gateway about a port of this host, and returns the gateway's
// external address.
type connectFunc func(ctx context.Context, at Place, port int) (gatewayClient, netip.Addr, error)

var errTaken = errors.New("the port is forwarded to another host")

// lease is a port mapping that a gateway has granted.
type lease struct {
	place         Place
	gateway       gatewayClient
	protocolIndex int // index of the speaker that began by
	external      netip.AddrPort
	expiresAt     time.Time
}

// requestLease gets a lease by the first protocol that grants one. A gateway that answers NAT-PMP may still
// refuse mappings by it.
func (m *Mapper) requestLease(ctx context.Context, at Place, first uint16) (lease, error) {
	var errs []error
	for i, speak := range m.protocols {
		l, err := m.requestVia(ctx, speak, at, first)
		l.protocolIndex = i
		if err == nil || ctx.Err() != nil {
			return l, err
		}
		errs = append(errs, err)
	}
	return lease{}, errors.Join(errs...)
}

// requestVia gets one port for all transports: hosts advertise only one.
func (m *Mapper) requestVia(ctx context.Context, speak connectFunc, at Place, first uint16) (lease, error) {
	gateway, outside, err := speak(ctx, at, m.opts.Port)
	if err != nil {
		return lease{}, err
	}
	if !isGlobal(outside) {
		return lease{}, fmt.Errorf("its external address %v is not public", outside)
	}

	for port := int(first); port < min(int(first)+maxPorts, 1<<16); port++ {
		now := time.Now()
		udp, udpTime, err := gateway.addMapping(ctx, "udp", uint16(port))
		if errors.Is(err, errTaken) {
			continue
		}
		if err != nil {
			return lease{}, err
		}

		tcp, tcpTime, err := gateway.addMapping(ctx, "tcp", udp)
		if err == nil && tcp == udp && udp != 0 {
			until := now.Add(min(udpTime, tcpTime, leaseTime))
			return lease{place: at, gateway: gateway, external: netip.AddrPortFrom(outside, udp), expiresAt: until}, nil
		}

		failed := err != nil && !errors.Is(err, errTaken)
		// A failed renewal keeps the UDP mapping, because tunnels are using it.
		if renewal := m.heldLease.place == at && m.heldLease.external.Port() == udp; !failed || !renewal {
			m.closePort(gateway, udp, "udp")
		}
		if failed {
			return lease{}, err
		}
		if err == nil {
			m.closePort(gateway, tcp, "tcp")
		}
	}
	return lease{}, errTaken
}

// closePort closes a port, even during shutdown, and reports whether the gateway has done so. If not, the lease expires,
// unless the gateway grants only permanent ones.
func (m *Mapper) closePort(gateway gatewayClient, port uint16, transports ...string) (closed bool) {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()

	closed = true
	for _, t := range transports {
		if err := gateway.deleteMapping(ctx, t, port); err != nil {
			closed = false
			m.opts.Log.Debug("delete a port mapping", "port", port, "transport", t, "err", err)
		}
	}
	return closed
}

// isGlobal excludes the networks of providers (RFC 6598): a router there is behind a further NAT.
func isGlobal(a netip.Addr) bool { return a.IsGlobalUnicast() && !prefixes.IsPrivate(a) }
