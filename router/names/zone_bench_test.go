package names

import (
	"fmt"
	"maps"
	"net/netip"
	"runtime"
	"slices"
	"testing"

	"weft/dev/oplogtest"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
	"weft/router/payload"
)

// BenchmarkZone announces one name on one of many hosts and applies it to the zone. It also reports the memory that a
// router uses for the hosts' oplog entries, and for the zone with its table.
func BenchmarkZone(b *testing.B) {
	for _, c := range []struct{ hosts, names int }{{25, 40}, {25, 4000}, {1000, 1}, {1000, 100}} {
		b.Run(fmt.Sprintf("hosts=%d/names=%d", c.hosts, c.hosts*c.names), func(b *testing.B) { benchmarkZone(b, c.hosts, c.names) })
	}
}

func benchmarkZone(b *testing.B, hosts, names int) {
	heap := func() float64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc) / (1 << 20)
	}

	empty := heap()
	s := secret.New()
	st := &mesh.State{Logs: map[peer.ID][]oplog.Entry{}}
	body := func(o payload.Op, host, i int) []byte {
		p, err := payload.EncodeName(o, payload.NameKey{Name: fmt.Sprintf("n%d-%d.weft.local.", host, i), Addr: netip.AddrFrom4([4]byte{10, 32 + byte(host%8), byte(i >> 8), byte(i)}), Container: fmt.Sprintf("%04x%08x", host, i)})
		if err != nil {
			b.Fatal(err)
		}
		return p
	}
	var signers []*oplogtest.Signer
	for host := range hosts {
		h := oplogtest.New(b, s)
		signers = append(signers, h)
		id := h.ID.ID()
		st.Hosts = append(st.Hosts, mesh.Host{ID: id, Liveness: mesh.Alive})
		for i := range names {
			st.Logs[id] = append(st.Logs[id], h.Entry(b, oplog.KindName, body(payload.Set, host, i)))
		}
	}
	slices.SortFunc(st.Hosts, func(a, b mesh.Host) int { return a.ID.Compare(b.ID) })
	logs := heap()

	z := newTestZone("weft.local.", gateway, true)
	z.sync(stateIs(st), shown)
	zone := heap()

	h := signers[0]
	id := h.ID.ID()
	var more []oplog.Entry
	for i := range 1000 {
		more = append(more, h.Entry(b, oplog.KindName, body(payload.Op(1+i%2), 0, 5000)))
	}
	log := append(slices.Clone(st.Logs[id]), more...)
	next := *st
	next.Logs = maps.Clone(st.Logs)

	n := 0
	for b.Loop() {
		next := next
		next.Logs[id] = log[:names+1+n%len(more)]
		z.sync(stateIs(&next), shown)
		n++
	}
	b.ReportMetric(logs-empty, "logs-MiB")
	b.ReportMetric(zone-logs, "zone-MiB")
}
