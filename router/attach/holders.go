package attach

import "net/netip"

// Holders returns, by subnet, the names of what has an address there without being on a Docker network: WireGuard
// clients, the router's own namespaces, and workloads that were attached directly. Their addresses outlive the removal
// of a network.
//
// Deprecated: Use [Containers.Addresses].
func (cs *Containers) Holders() map[netip.Prefix][]string {
	all := map[netip.Prefix][]string{}
	for _, a := range cs.Addresses() {
		if !a.OnDocker {
			all[a.Addr.Masked()] = append(all[a.Addr.Masked()], a.Holder)
		}
	}
	return all
}
