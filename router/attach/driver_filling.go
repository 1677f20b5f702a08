package attach

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"weft/internal/prefixes"
	"weft/router/report"
)

const (
	// fullPercent is the share of a network's addresses from which it counts as nearly full.
	fullPercent = 90
	// manyStopped is the number of stopped containers from which they look like leftovers, rather than a small
	// project that was stopped on purpose.
	manyStopped = 16
)

// FillingNotices warns about the nearly full networks in which this host's stopped containers keep more addresses
// than are free. used counts the addresses that all hosts use in a prefix.
func (n *Networks) FillingNotices(used func(netip.Prefix) int) (out []report.Notice) {
	if !n.EngineAnswers() { // the containers may have stopped with Docker, and may return with it
		return nil
	}
	kept := n.keptByStopped()
	for _, w := range n.store.allNetworks() {
		pool, stopped := cmp.Or(w.Range, w.Subnet), 0
		for _, p := range kept {
			if p.Masked() == w.Subnet && pool.Contains(p.Addr()) {
				stopped++
			}
		}
		if !w.live() || stopped < manyStopped {
			continue
		}
		size := int(min(prefixes.Size(pool), prefixes.Size(w.Subnet)-2))
		free := max(size-used(pool), 0)
		if 100*(size-free) < fullPercent*size || stopped <= free {
			continue
		}
		out = append(out, report.Notice{
			Code: report.NoticeSpaceAtRisk,
			Message: fmt.Sprintf("the network %s has %d of its %d addresses left, and stopped containers on this "+
				"host keep %d", w.Name, free, size, stopped),
			Hint: "if you need none of this host's stopped containers: docker container prune; run jobs with --rm",
		})
	}
	slices.SortFunc(out, report.Notice.Compare)
	return out
}

// keptByStopped returns the dynamic addresses that stopped containers have on Docker networks.
func (n *Networks) keptByStopped() (kept []netip.Prefix) {
	for _, a := range n.store.all() {
		for _, e := range a.Networks {
			dynamic := a.inspected && !slices.Contains(a.staticOn, e.Network)
			if dynamic && !a.running && hasAddr(a.Addrs, e.Addr) {
				kept = append(kept, a.prefixOf(e.Addr))
			}
		}
	}
	return kept
}
