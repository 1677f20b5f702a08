package docker

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/moby/moby/client"
)

// BridgeAddr returns the host's IPv4 address on Docker's default bridge, at which containers on that bridge
// reach the host. It returns the zero Addr if the bridge is disabled or does not exist yet. Errors:
// ErrUnavailable.
//
// It prefers the interface's address to the gateway that Docker reports, because Docker 20.10 reports none
// between creating the bridge and its next restart.
func (c *Client) BridgeAddr(ctx context.Context) (netip.Addr, error) {
	var addr netip.Addr
	err := c.callAPI(ctx, func(api *engine) error {
		resp, err := api.NetworkInspect(ctx, "bridge", client.NetworkInspectOptions{})
		if err != nil || resp.Network.Driver != "bridge" {
			return err
		}

		// The option holds the name of the bridge's interface, normally docker0.
		link := resp.Network.Options["com.docker.network.bridge.name"]
		for _, conf := range resp.Network.IPAM.Config {
			addr = linkAddr(link, conf.Subnet)
			if addr.IsValid() {
				return nil
			}
		}

		// The interface is not visible or has no such address, so fall back to what Docker reports.
		for _, conf := range resp.Network.IPAM.Config {
			if conf.Gateway.Is4() {
				addr = conf.Gateway
				return nil
			}
		}
		return nil
	})
	// The network does not exist with dockerd --bridge=none.
	if errors.Is(err, ErrNotFound) {
		return netip.Addr{}, nil
	}
	if err != nil {
		return netip.Addr{}, fmt.Errorf("inspect network bridge: %w", err)
	}
	return addr, nil
}

// linkAddr returns the IPv4 address in subnet of the named interface.
func linkAddr(name string, subnet netip.Prefix) netip.Addr {
	link, err := net.InterfaceByName(name)
	if err != nil {
		return netip.Addr{}
	}

	addrs, _ := link.Addrs()
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().Is4() && subnet.Contains(p.Addr()) {
			return p.Addr()
		}
	}
	return netip.Addr{}
}
