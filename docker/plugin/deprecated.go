package plugin

import (
	"context"
	"net/netip"
)

// This file supports the callers of earlier releases, whose Backend is not a Driver.

// basicDriver adapts a Backend that is not a Driver. Its networks without a subnet share the default one.
type basicDriver struct{ Backend }

func (b basicDriver) AutoPool(ctx context.Context) (netip.Addr, netip.Prefix, error) {
	subnet, err := b.Pool(ctx, netip.Prefix{})
	return netip.Addr{}, subnet, err
}

func (b basicDriver) AutoSubnet(ctx context.Context, _ netip.Addr) (netip.Prefix, error) {
	return b.Pool(ctx, netip.Prefix{})
}

func (b basicDriver) AddNetwork(ctx context.Context, n Network) error {
	return b.CreateNetwork(ctx, n.ID, n.Subnet, n.Internal)
}

func (b basicDriver) AddEndpoint(ctx context.Context, e Endpoint) error {
	return b.CreateEndpoint(ctx, e.Network, e.ID, e.Addr, e.MAC)
}

func (b basicDriver) JoinSandbox(ctx context.Context, network, endpoint string, s Sandbox) (Joined, error) {
	internal, err := b.Join(ctx, network, endpoint, s.Path)
	return Joined{Internal: internal}, err
}

func (basicDriver) Moved(context.Context, string) error { return nil }
