package portmap

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"weft/internal/prefixes"
)

// transports are the protocols that use weft's port: UDP for tunnels, and TCP for joins.
var transports = []string{"udp", "tcp"}

// maxPorts is how many consecutive ports are tried, because other hosts of the network may have the first ones.
const maxPorts = 8

// gatewayClient talks to one gateway, by NAT-PMP or UPnP.
type gatewayClient interface {
	// addMapping asks for a port of the gateway to be forwarded here for leaseTime. It returns the port and the
	// lifetime that were granted, which may both differ. It returns errTaken if another host has the port.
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

// connectFunc contacts a gateway by one protocol. It returns a client that maps ports to the given port of this host,
// and the gateway's external address.
type connectFunc func(ctx context.Context, at Place, port int) (gatewayClient, netip.Addr, error)

var errTaken = errors.New("the port is forwarded to another host")

// lease is a port mapping that a gateway has granted.
type lease struct {
	place         Place
	gateway       gatewayClient
	protocolIndex int // index into Mapper.protocols
	external      netip.AddrPort
	expiresAt     time.Time
}

// requestLease gets a lease by the first protocol that grants one, trying external ports from firstPort. A gateway that
// answers NAT-PMP may still refuse mappings by it.
func (m *Mapper) requestLease(ctx context.Context, at Place, firstPort uint16) (lease, error) {
	var errs []error
	for i, connect := range m.protocols {
		l, err := m.requestVia(ctx, connect, at, firstPort)
		l.protocolIndex = i
		if err == nil || ctx.Err() != nil {
			return l, err
		}
		errs = append(errs, err)
	}
	return lease{}, errors.Join(errs...)
}

// requestVia gets a lease by one protocol. Hosts advertise a single port, so UDP and TCP must get the same external
// one. It tries up to maxPorts, from firstPort.
func (m *Mapper) requestVia(ctx context.Context, connect connectFunc, at Place, firstPort uint16) (lease, error) {
	gateway, external, err := connect(ctx, at, m.opts.Port)
	if err != nil {
		return lease{}, err
	}

	// A gateway behind another NAT cannot make this host reachable.
	if !isGlobal(external) {
		return lease{}, fmt.Errorf("its external address %v is not public", external)
	}

	for port := int(firstPort); port < min(int(firstPort)+maxPorts, 1<<16); port++ {
		now := time.Now()
		udpPort, udpLifetime, err := gateway.addMapping(ctx, "udp", uint16(port))
		if errors.Is(err, errTaken) {
			continue
		}
		if err != nil {
			return lease{}, err
		}

		// The gateway may have granted another port than the one requested, so ask for that one.
		tcpPort, tcpLifetime, err := gateway.addMapping(ctx, "tcp", udpPort)
		if err == nil && tcpPort == udpPort && udpPort != 0 {
			expiresAt := now.Add(min(udpLifetime, tcpLifetime, leaseTime))
			return lease{
				place:     at,
				gateway:   gateway,
				external:  netip.AddrPortFrom(external, udpPort),
				expiresAt: expiresAt,
			}, nil
		}

		// TCP has not got the same port. Undo both mappings, and try the next port unless the gateway has failed.
		failed := err != nil && !errors.Is(err, errTaken)
		// A failed renewal keeps the UDP mapping, because tunnels are using it.
		renewal := m.heldLease.place == at && m.heldLease.external.Port() == udpPort
		if keepUDP := failed && renewal; !keepUDP {
			m.closePort(gateway, udpPort, "udp")
		}
		if failed {
			return lease{}, err
		}
		if err == nil {
			m.closePort(gateway, tcpPort, "tcp")
		}
	}
	return lease{}, errTaken
}

// closePort closes a port, even during shutdown, and reports whether the gateway has done so. If not, the lease
// expires, unless the gateway grants only permanent ones.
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

// isGlobal reports whether an address is public. That excludes carrier-grade NAT space (RFC 6598), because a gateway
// there is behind a further NAT.
func isGlobal(a netip.Addr) bool { return a.IsGlobalUnicast() && !prefixes.IsPrivate(a) }
