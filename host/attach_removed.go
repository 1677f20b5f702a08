package host

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/rtnl"
	"weft/host/netns"
)

// removedAddrs are the addresses that a container added to its mesh interface and Attach removed.
type removedAddrs struct {
	vethIndex int // of the host's end of the veth pair: a restarted container has a new one
	addrs     []netip.Prefix
}

// maxRemoved limits how many removed addresses are remembered, and logged, per container.
const maxRemoved = 8

// recordRemovedAddrsLocked logs and records, for [Host.RemovedAddrs], the addresses that configureContainer is about to
// remove and that weft did not add. weft's own have the noprefixroute flag.
func (h *Host) recordRemovedAddrsLocked(ns *netns.Sandbox, outer, inner netlink.Link, p InterfaceConfig) {
	have, err := rtnl.ListAddrs(ns.NL, inner, netlink.FAMILY_V4)
	if err != nil {
		return // configureContainer reports it
	}

	assigned := func(a netip.Prefix) bool {
		return slices.ContainsFunc(p.Addrs, func(w netip.Prefix) bool { return w.Addr() == a.Addr() })
	}

	// A record starts afresh if the container has a new veth pair, and drops the addresses that have been assigned
	// since.
	record, known := h.cache.removedAddrs[p.Key]
	if record.vethIndex != outer.Attrs().Index {
		record = removedAddrs{vethIndex: outer.Attrs().Index}
	}
	record.addrs = slices.DeleteFunc(record.addrs, assigned)

	// A program may keep adding its address again, so each one is logged only once.
	for _, a := range have {
		addr := rtnl.PrefixOf(a.IPNet)
		fromWeft := a.Flags&unix.IFA_F_NOPREFIXROUTE != 0 || assigned(addr)
		if fromWeft || slices.Contains(record.addrs, addr) || len(record.addrs) == maxRemoved {
			continue
		}
		h.log.Warn("removing an address that weft did not assign; use `weft attach` to add it",
			"container", p.Key, "addr", addr)
		record.addrs = append(record.addrs, addr)
	}

	if len(record.addrs) == 0 {
		delete(h.cache.removedAddrs, p.Key)
		return
	}

	if h.cache.removedAddrs == nil {
		h.cache.removedAddrs = map[string]removedAddrs{}
	}
	// Each new record is an occasion to forget the containers that are gone.
	if !known {
		maps.DeleteFunc(h.cache.removedAddrs, func(key string, r removedAddrs) bool { return !r.isCurrent(key) })
	}
	h.cache.removedAddrs[p.Key] = record
}

// isCurrent reports whether the container still has the interface that the record is about.
func (r removedAddrs) isCurrent(key string) bool {
	l, _ := rtnl.FindLink(rtnl.Host, VethName(key))
	return l != nil && l.Attrs().Index == r.vethIndex
}

// RemovedAddrs returns the addresses that a container added to its mesh interface and that Attach has
// removed. An address is forgotten when it is assigned, or when the interface is replaced.
func (h *Host) RemovedAddrs(key string) []netip.Prefix {
	h.mu.Lock()
	defer h.mu.Unlock()
	if r, ok := h.cache.removedAddrs[key]; ok && r.isCurrent(key) {
		return slices.Clone(r.addrs)
	}
	return nil
}
