package report

import (
	"net/netip"

	"weft/dns/directory"
	"weft/internal/dualstack"
)

// Network is a named subnet on any host. The default subnet is named "weft".
type Network struct {
	Name   string       `json:"Name"`
	Subnet netip.Prefix `json:"Subnet"`
}

// RetainedNetwork is a subnet that no network can take, because a removed host of release 0.5.0 or earlier had it.
type RetainedNetwork struct {
	Name   string       `json:"Name,omitempty"` // of the network that had it
	Subnet netip.Prefix `json:"Subnet"`
	Host   string       `json:"Host"`
}

// networkIndex returns the index of r.Networks.
func (r Report) networkIndex() directory.Networks {
	var defaultSubnet netip.Prefix
	if r.IPAM != nil {
		// The default subnet is empty while it is unknown.
		defaultSubnet, _ = netip.ParsePrefix(r.IPAM.DefaultSubnet)
	}

	all := make([]directory.Network, len(r.Networks))
	for i, n := range r.Networks {
		all[i] = directory.Network(n)
	}
	return directory.NewNetworks(defaultSubnet, all)
}

// ipv6Mapping maps between the IPv4 and IPv6 addresses of workloads. It is zero if no host has a dual-stack network.
func (r Router) ipv6Mapping() dualstack.Range { return dualstack.RangeOf(r.IPv6Range.Addr()) }
