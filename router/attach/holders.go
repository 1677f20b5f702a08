package attach

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
)

// Holders returns, by subnet, the names of what has an address there without being on a Docker network: WireGuard
// clients, the router's own namespaces, and workloads that were attached directly. Their addresses outlive the removal
// of a network.
func (cs *Containers) Holders() map[netip.Prefix][]string {
	all := map[netip.Prefix][]string{}
	for key, a := range cs.store.snapshot() {
		if isDockerReservation(key) {
			continue
		}
		for _, p := range a.Addrs {
			if slices.ContainsFunc(a.Networks, func(e endpoint) bool { return e.Addr == p.Addr() }) {
				continue
			}
			all[p.Masked()] = append(all[p.Masked()], cmp.Or(a.Name, strings.TrimPrefix(shortKey(key), heldPrefix)))
		}
	}
	return all
}
