package endpoints

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"
)

// reserved is the owner of an address that is held for Docker.
const reserved = "reservation"

// Dynamic addresses come from this range, and static ones from outside it.
var dynamicRange = netip.MustParsePrefix("10.32.128.0/17")

// driver is a model of what package attach does around Leases. Everything but the leases survives a restart.
type driver struct {
	leases Leases
	now    time.Time
	last   netip.Addr            // the latest dynamic address; they are never reused
	owners map[netip.Addr]string // a container, or reserved
	lists  map[string][]Endpoint // by container
	alive  map[string]bool       // containers whose network namespace is the one that they joined with
}

func newDriver() *driver {
	return &driver{
		last:   dynamicRange.Addr(),
		owners: map[netip.Addr]string{},
		lists:  map[string][]Endpoint{},
		alive:  map[string]bool{},
	}
}

func (d *driver) kept() (kept []Kept) {
	for _, addr := range slices.SortedFunc(maps.Keys(d.owners), netip.Addr.Compare) {
		c := d.owners[addr]
		if c == reserved {
			kept = append(kept, Kept{Addr: addr})
		}
		for _, e := range d.lists[c] {
			if e.Addr == addr && (!e.Joined() || !d.alive[c]) {
				kept = append(kept, Kept{addr, c, c, e.Network, !dynamicRange.Contains(addr)})
			}
		}
	}
	return kept
}

// obtain completes a request, given what it matched some time ago.
func (d *driver) obtain(r Request, matched []Kept) (netip.Addr, error) {
	still := d.kept()
	matched = slices.DeleteFunc(matched, func(k Kept) bool {
		// The container may have moved the address to another of its networks in the meantime.
		return !slices.ContainsFunc(still, func(s Kept) bool { return s.Addr == k.Addr && s.Container == k.Container })
	})
	if addr, ok := d.leases.Lend(r, matched, d.now); ok {
		return addr, nil
	}

	addr := r.Wanted
	if !addr.IsValid() {
		d.last = d.last.Next()
		addr = d.last
	}
	if owner := d.owners[addr]; owner != "" {
		return addr, fmt.Errorf("%v is in use by %s", addr, owner)
	}
	d.owners[addr] = reserved
	d.leases.Issue(addr, d.now)
	return addr, nil
}

func (d *driver) create(e Endpoint) error {
	if d.owners[e.Addr] == "" {
		return fmt.Errorf("%v is not allocated", e.Addr)
	}
	return d.leases.Create(e, d.now)
}

func (d *driver) join(id string) error {
	if _, known := d.leases.Join(id); !known {
		return errors.New("unknown endpoint")
	}
	return nil
}

// take gives a container the address of its endpoint.
func (d *driver) take(container string, ep Endpoint) error {
	from := d.owners[ep.Addr]
	if from == "" {
		return fmt.Errorf("%v was released", ep.Addr)
	}
	if from != container && d.alive[from] && !Awaits(d.lists[from], ep.Addr) {
		return fmt.Errorf("%v is in use by %s", ep.Addr, from)
	}

	if from != container && from != reserved {
		d.lists[from] = slices.DeleteFunc(d.lists[from], func(o Endpoint) bool { return o.Addr == ep.Addr })
	}
	if !d.alive[container] {
		LeaveAll(d.lists[container])
		d.alive[container] = true
	}
	list, unused := Enter(d.lists[container], ep)
	d.lists[container] = list
	d.owners[ep.Addr] = container
	d.leases.MarkJoined(ep.ID)
	if unused.IsValid() {
		d.giveUp(unused)
	}
	return nil
}

// giveUp takes an address from its container.
func (d *driver) giveUp(addr netip.Addr) {
	delete(d.owners, addr)
	if d.leases.Pending(addr) {
		d.owners[addr] = reserved
	}
}

// remain keeps a container only on the networks for which stays returns true.
func (d *driver) remain(c string, stays func(Endpoint) bool) {
	var list []Endpoint
	for _, e := range d.lists[c] {
		if stays(e) {
			list = append(list, e)
		} else {
			d.giveUp(e.Addr)
		}
	}
	d.lists[c] = list
}

// delete handles DeleteEndpoint. A container that is still starting keeps the address.
func (d *driver) delete(c, id string, starting bool) {
	var stored netip.Addr
	if i := slices.IndexFunc(d.lists[c], func(e Endpoint) bool { return e.ID == id }); i >= 0 {
		stored = d.lists[c][i].Addr
	}
	d.leases.Delete(id, stored, d.now)
	switch {
	case !d.alive[c]:
	case starting:
		Leave(d.lists[c], id)
	default:
		d.remain(c, func(e Endpoint) bool { return e.ID != id })
	}
}

func (d *driver) release(addr netip.Addr) {
	if d.leases.Release(addr) {
		d.unreserve(addr)
	}
}

func (d *driver) unreserve(addr netip.Addr) {
	if d.owners[addr] == reserved {
		delete(d.owners, addr)
	}
}

// wait lets every overdue lease expire.
func (d *driver) wait() {
	d.now = d.now.Add(2 * CallTimeout)
	for _, addr := range d.leases.Expire(d.now) {
		d.unreserve(addr)
	}
}

// restart replaces the leases. unfinished are the joins that were stored.
func (d *driver) restart(unfinished []Endpoint) {
	d.leases = Leases{}
	for _, k := range d.kept() {
		if k.Container == "" {
			d.leases.Recover(k.Addr, d.now)
		}
	}
	for _, e := range unfinished {
		// If the address is contended, take fails.
		_ = d.leases.Create(e, d.now)
		d.leases.Join(e.ID)
	}
}
