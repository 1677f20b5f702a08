package attach

import (
	"cmp"
	"net/netip"
	"slices"

	"weft/router/report"
)

// Report lists the attachments. If only is not empty, it selects containers by name, ID or ID prefix.
func (cs *Containers) Report(only []string) (out []report.Attachment) {
	cs.store.read(func(tx *storeTx) {
		for _, a := range tx.attached {
			if a.isRemote() {
				continue
			}
			if len(only) > 0 && !slices.ContainsFunc(only, func(s string) bool {
				isPrefix := len(s) >= 4 && len(s) < len(a.Key) && a.Key[:len(s)] == s
				return s == a.Key || s == a.Name || s == shortKey(a.Key) ||
					isPrefix
			}) {
				continue
			}
			rep := report.Attachment{
				Container: a.Key,
				Name:      a.Name,
				MAC:       a.mac,
				Running:   a.running,
				Addresses: slices.SortedFunc(slices.Values(a.Addrs), netip.Prefix.Compare),
			}
			rep.IPv6Addresses = cs.ipv6Addrs(tx, a, rep.Addresses)
			for _, n := range a.Names {
				rep.Names = append(rep.Names, n.FQDN)
			}
			rep.Names = append(rep.Names, a.Aliases...)
			slices.Sort(rep.Names)
			rep.Names = slices.Compact(rep.Names)
			out = append(out, rep)
		}
		slices.SortFunc(out, func(a, b report.Attachment) int { return cmp.Compare(a.Container, b.Container) })
	})
	return out
}

// Interface returns the first mesh address and the MAC address of a running container, given its full
// ID. The address is invalid if the container is not running or not attached.
func (cs *Containers) Interface(id string) (addr netip.Prefix, mac string) {
	if a := cs.store.get(id); a != nil && a.running && len(a.Addrs) > 0 {
		return a.Addrs[0], a.mac
	}
	return netip.Prefix{}, ""
}
