package multicast

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"weft/peer"
)

func TestLeavingASource(t *testing.T) {
	from, group := addr("10.32.0.1"), addr("239.1.2.3")
	for _, answers := range []bool{false, true} {
		tb, _ := tableOf(local("a", "10.32.0.1/16"))
		tb.takeDueQueries(began)
		tb.applyReports(began, from, joins("239.1.2.3"))

		tb.applyReports(began, from, []groupReport{{group: group, sourcesBlocked: true}})
		wants(t, "queried", tb.takeDueQueries(began), []int{1})

		if answers {
			tb.applyReports(began.Add(maxResponseTime), from, joins("239.1.2.3"))
		}
		tb.updateAnnounced(began.Add(blockTimeout + time.Second))
		_, member := tb.byAddr[from].groups[group]
		wants(t, "a member", member, answers)
	}
}

func TestIGMPIsRateLimited(t *testing.T) {
	m := New(Options{})
	m.table, _ = tableOf(local("a", "10.32.0.1/16"), local("b", "10.32.0.2/16"))
	for range reportsPerSecond {
		m.applyReports(began, addr("10.32.0.1"), leaves("239.1.2.3"))
	}

	for from, groups := range map[string]int{"10.32.0.1": 0, "10.32.0.2": 1} {
		m.applyReports(began, addr(from), joins("239.1.2.3"))
		wants(t, "groups of "+from, len(m.table.byAddr[addr(from)].groups), groups)
	}
	wants(t, "dropped", m.dropped.Load(), 1)
}

func TestOneHostCannotExhaustMulticast(t *testing.T) {
	m := New(Options{})
	m.table, _ = tableOf(local("a", "10.32.0.1/16"))
	m.table.allowedSources = map[peer.ID][]netip.Prefix{bob: {netip.MustParsePrefix("10.32.1.0/24")}, eve: {netip.MustParsePrefix("10.32.2.0/24")}}
	broadcast := func(from peer.ID, src string) []int {
		_, links := m.acceptDatagram(began, from, slices.Concat([]byte{version, 16}, raw(t, "4500001c00004000 01110000"+src+"0a20ffff 1b581b5800080000")))
		return links
	}

	wants(t, "at first", broadcast(eve, "0a200201"), []int{1})

	for size := maxDatagram; size > 0; size /= 2 {
		b := make([]byte, size)
		for range inBurstBytes / maxDatagram {
			m.acceptDatagram(began, eve, b)
		}
	}
	wants(t, "beyond the limit", broadcast(eve, "0a200201"), []int{})
	wants(t, "another host", broadcast(bob, "0a200101"), []int{1})
}
