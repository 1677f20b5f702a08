package host

import (
	"context"
	"net"
	"net/netip"
)

// DialUDP opens a connected UDP socket in the namespace.
func (n *Namespace) DialUDP(to netip.AddrPort) (c *net.UDPConn, err error) {
	err = n.sandbox.Run(func() error {
		c, err = net.DialUDP("udp4", nil, net.UDPAddrFromAddrPort(to))
		return err
	})
	return c, err
}

// ListenUDP opens a UDP port at all of the namespace's addresses.
func (n *Namespace) ListenUDP(ctx context.Context, config net.ListenConfig, port string) (c net.PacketConn, err error) {
	err = n.sandbox.Run(func() error {
		c, err = config.ListenPacket(ctx, "udp4", "0.0.0.0:"+port)
		return err
	})
	return c, err
}
