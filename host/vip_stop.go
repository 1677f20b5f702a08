package host

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"weft/host/internal/nft"
)

// keepLocalReplicas restricts the virtual IPs to the replicas on this host, because Stop deletes the tunnel to the
// others. It works from the kernel's table, because Stop may run in a process that has never called Apply. mu is held.
func (h *Host) keepLocalReplicas() error {
	// emptyServiceTable only names the table. Without the map of backends, no virtual IP has a replica.
	have, err := emptyServiceTable.Read(nft.NewConn())
	if err != nil {
		return fmt.Errorf("read table %s: %w", emptyServiceTable.Name(), err)
	}
	backends, ok := have.Sets[mapBackends]
	if !ok {
		return nil
	}

	// A new process knows no services, so it recovers them from the map of backends.
	if h.balancing == nil {
		h.balancing = newBalancing(servicesOf(backends))
	}

	// Find the local replicas. Each key of setSelf is the IPv4 address of one, repeated as source and destination.
	isLocal := map[netip.Addr]bool{}
	for key := range have.Sets[setSelf].Elements {
		isLocal[addrOf(nft.PartsOf(key)[0].Key[:4])] = true
	}

	// New connections get only local backends. A client that affinity has pinned to a remote one loses its pin.
	want := emptyServiceTable
	want.Sets = []nft.Set{backendMap(h.balancing.onlyLocal(isLocal))}
	_, err = h.tables.Change(want, nft.KernelTable{Sets: map[string]nft.KernelSet{mapBackends: backends}})
	if _, ok := have.Sets[mapPins]; ok && err == nil {
		_, err = h.keepPins(func(_, _, backend netip.Addr) bool { return isLocal[backend] })
	}

	// The same test selects the UDP flows and connection attempts that pick again, and the open connections to reset.
	hasRemoteBackend := func(_, backend netip.Addr) bool { return !isLocal[backend] }
	return errors.Join(err, h.EndFlows(hasRemoteBackend, hasRemoteBackend))
}

// servicesOf is the inverse of backendMap, whose keys have an index in 4 bytes and then the virtual IP.
func servicesOf(backends nft.KernelSet) (out []Service) {
	backendsOf := map[netip.Addr][]netip.Addr{}
	for key := range backends.Elements {
		e := nft.PartsOf(key)
		virtual := addrOf(e[0].Key[4:])
		backendsOf[virtual] = append(backendsOf[virtual], addrOf(e[0].Val))
	}
	for _, virtual := range slices.SortedFunc(maps.Keys(backendsOf), netip.Addr.Compare) {
		out = append(out, Service{Addr: virtual, Backends: backendsOf[virtual]})
	}
	return out
}

// onlyLocal returns the services with local replicas as their backends. Unhealthy replicas are used only if no local
// one is healthy.
func (b *balancing) onlyLocal(local map[netip.Addr]bool) (out []Service) {
	if b == nil {
		return nil
	}
	isRemote := func(a netip.Addr) bool { return !local[a] }
	for _, s := range b.services {
		backends := slices.DeleteFunc(slices.Concat(s.Backends, s.Standby), isRemote)
		if len(backends) == 0 {
			backends = slices.DeleteFunc(slices.Clone(s.Others), isRemote)
		}
		out = append(out, Service{Addr: s.Addr, Backends: backends[:min(len(backends), MaxBackends)]})
	}
	return out
}
