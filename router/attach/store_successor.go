package attach

import (
	"net/netip"
	"slices"
	"time"

	"weft/docker"
)

// A container's successor is the next Docker container on this host with the same name and Compose project. It gets the
// dynamic addresses of its predecessor, even during their hold, because clients may have resolved the name only once.
// This file has the bookkeeping, which is not persisted. driver_successor.go applies it to Docker's requests.

// releasedAddr is an address that a container has released, and that no other workload has had since. It reserves
// nothing: once the hold has ended, any container may get the address.
type releasedAddr struct {
	addr       netip.Prefix
	releasedBy containerName
	at         time.Time
}

// maxReleased limits storeTx.releasedAddrs. The oldest address is forgotten first.
const maxReleased = 1024

// recordInspection records what a container's successor depends on. Renaming a stopped container changes nothing,
// because some tools do that to make room for its successor.
func (tx *storeTx) recordInspection(c docker.Container) {
	a := tx.attached[c.ID]
	if a == nil {
		return
	}

	name := a.ranAs
	if c.Running || name.name == "" {
		name = containerNameOf(c.Name, c.Labels)
	}
	var staticOn []string
	for _, n := range c.Networks {
		if n.Static {
			staticOn = append(staticOn, n.ID)
		}
	}

	// Replacing an attachment invalidates the caches that refer to it, so do that only after a change.
	if !a.inspected || name != a.ranAs || !slices.Equal(staticOn, a.staticOn) {
		tx.editInMemory(a, func(a *attachment) { a.inspected, a.ranAs, a.staticOn = true, name, staticOn })
	}
}

// isHeritable reports whether one of a container's addresses goes to its successor. A static one does not, because the
// user may be moving it to another container.
func isHeritable(a *attachment, addr netip.Addr) bool {
	e, onNetwork := a.endpointAt(addr)
	switch {
	case !onNetwork || a.ranAs.name == "":
		return false
	case a.inspected: // weft also claims dynamic addresses, such as those of an --ip-range
		return !slices.Contains(a.staticOn, e.Network)
	}
	return !slices.Contains(a.Claimed, addr)
}

// recordRelease records that a container has lost an address.
func (tx *storeTx) recordRelease(was *attachment, addr netip.Prefix) {
	if !isHeritable(was, addr.Addr()) {
		return
	}
	tx.releasedAddrs = append(tx.releasedAddrs, releasedAddr{addr, was.ranAs, time.Now()})
	if len(tx.releasedAddrs) > maxReleased {
		tx.releasedAddrs = slices.Delete(tx.releasedAddrs, 0, 1)
	}
}

// lastRelease returns the most recent release of an address.
func (s *store) lastRelease(addr netip.Addr) (last releasedAddr, found bool) {
	s.with(func(tx *storeTx) {
		for _, r := range tx.releasedAddrs {
			if r.addr.Addr() == addr {
				last, found = r, true
			}
		}
	})
	return last, found
}

// forgetReleases forgets the earlier releases of an attachment's addresses. Docker's reservations do not count, so that
// a successor gets the address even if its first start fails.
func (tx *storeTx) forgetReleases(a *attachment) {
	if !isDockerReservation(a.Key) {
		tx.releasedAddrs = slices.DeleteFunc(tx.releasedAddrs, func(r releasedAddr) bool {
			return hasAddr(a.Addrs, r.addr.Addr())
		})
	}
}
