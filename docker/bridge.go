package docker

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
)

// BridgeAddr returns the host's IPv4 address on Docker's default bridge, at which containers on that bridge
// reach the host. It returns the zero Addr if the bridge is disabled or does not exist yet. Errors:
// ErrUnavailable.
//
// It prefers the interface's address to the gateway that Docker reports, because Docker 20.10 reports none
// between creating the bridge and its next restart.
func (c *Client) BridgeAddr(ctx context.Context) (netip.Addr, error) {
	bridge, err := c.inspectNetwork(ctx, "bridge")
	switch {
	case errors.Is(err, ErrNotFound): // as with dockerd --bridge=none
		return netip.Addr{}, nil
	case err != nil:
		return netip.Addr{}, fmt.Errorf("inspect network bridge: %w", err)
	case bridge.Driver != "bridge":
		return netip.Addr{}, nil
	}

	// The option holds the name of the bridge's interface, normally docker0.
	link := bridge.Options["com.docker.network.bridge.name"]
	for _, conf := range bridge.IPAM.Config {
		if addr := linkAddr(link, conf.Subnet); addr.IsValid() {
			return addr, nil
		}
	}

	// The interface is not visible or has no such address, so fall back to what Docker reports.
	for _, conf := range bridge.IPAM.Config {
		if conf.Gateway.Is4() {
			return conf.Gateway, nil
		}
	}
	return netip.Addr{}, nil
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
