package report

import "net/netip"

// VirtualIP is the address with which this host answers a load-balanced name to its containers in a subnet.
type VirtualIP struct {
	Name     string       `json:"Name"` // as in DNSEntry
	Subnet   netip.Prefix `json:"Subnet"`
	Address  netip.Addr   `json:"Address"`
	Backends []netip.Addr `json:"Backends"` // the replicas that get new connections from this host
}
