package attach

import (
	"cmp"
	"net/netip"
	"slices"

	"weft/ipam"
	"weft/router/payload"
)

// maxStoppedRecords limits what a host announces about stopped containers, of which it may have thousands.
const maxStoppedRecords = 256

// stoppedRecords returns the records of stopped Docker containers. Each container gets all of its records or none.
func (tx *storeTx) stoppedRecords(
	displaced []*attachment, domain string, foreign ipam.UnusableAddrs,
) (records []payload.NameKey) {
	for _, a := range tx.stoppedByRank(displaced) {
		omitted := func(n attachedName) bool { return foreign.Contains(n.Addr) || tx.hasLostNetwork(a, n.Addr) }
		names := slices.DeleteFunc(a.namesWhileStopped(domain), omitted)
		// Such a container never fits, and must not hide the others.
		if len(names) > maxStoppedRecords {
			continue
		}
		if len(records)+len(names) > maxStoppedRecords {
			break
		}

		for _, n := range names {
			records = append(records, payload.Stopped(shortKey(a.Key), n.FQDN, a.prefixOf(n.Addr), a.LastRun.Completed))
		}
	}
	return records
}

// stoppedByRank returns the Docker containers that do not run, likely services first. A copy in displaced stands in
// for its container's attachment.
func (tx *storeTx) stoppedByRank(displaced []*attachment) (stopped []*attachment) {
	hasCopy := map[string]bool{}
	for _, a := range displaced {
		hasCopy[a.Key] = true
		// A container that runs again keeps its copy until the next inspection.
		if current := tx.attached[a.Key]; current == nil || !current.running {
			stopped = append(stopped, a)
		}
	}
	for _, a := range tx.attached {
		if !a.running && a.isDocker() && !hasCopy[a.Key] {
			stopped = append(stopped, a)
		}
	}

	slices.SortFunc(stopped, func(a, b *attachment) int {
		return cmp.Or(cmp.Compare(b.serviceRank(), a.serviceRank()), olderFirst(a, b))
	})
	return stopped
}

// hasLostNetwork reports whether the Docker network of a container's address was removed or has moved. The subnet may
// belong to another network by now.
func (tx *storeTx) hasLostNetwork(a *attachment, addr netip.Addr) bool {
	return slices.ContainsFunc(a.Networks, func(e endpoint) bool {
		record := tx.networks[e.Network]
		exists := record.isLive() && record.Subnet.Contains(addr)
		return e.Addr == addr && !exists
	})
}
