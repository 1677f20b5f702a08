package report

import "net/netip"

// Node describes a host in node mode.
type Node struct {
	// Address is the host's own, with its subnet's length. It is zero until it is allocated.
	Address netip.Prefix `json:"Address,omitzero"`
}

// String returns the address, or says that there is none. It is empty for a host that is not a node.
func (n *Node) String() string {
	if n == nil {
		return ""
	}
	if !n.Address.IsValid() {
		return "waiting for an address"
	}
	return n.Address.String()
}
