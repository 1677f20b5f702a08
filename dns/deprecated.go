package dns

import (
	"cmp"
	"context"
	"hash/maphash"
	"maps"
	"net/netip"
	"slices"

	miekg "github.com/miekg/dns"
)

// This file keeps what earlier releases exported and the router no longer uses.

// Intercept is [Server.InterceptClient] without a description of the container.
//
// Deprecated: Use [Server.InterceptClient].
func (s *Server) Intercept(ctx context.Context, c Interception) error {
	return s.InterceptClient(ctx, c, nil)
}

// Service is a balanced name in one subnet. Its replicas are all containers that have the name there.
type Service struct {
	Name   string // fully qualified
	Subnet netip.Prefix
	// Backends are the replicas that a client in the subnet would be given without a virtual IP, or the nearest of
	// them. Others are the rest, including those of hidden hosts. Both are sorted.
	Backends, Others []netip.Addr
}

// Services returns the services of a fully qualified name, sorted by subnet, each with at most that many backends.
//
// Deprecated: Group the records of [Table.Registered] instead.
func (t *Table) Services(name string, most int) (out []Service) {
	n := t.names.get([]byte(toWire(name)))
	if n == nil {
		return nil
	}

	// A container requests load balancing with a TXT record at the name.
	type container struct {
		host  uint16
		owner string
	}
	marked := map[container]bool{}
	for _, e := range n.entriesOf(miekg.TypeTXT) {
		if e.isBalanceMark() {
			marked[container{e.host, e.owner}] = true
		}
	}

	// One such container makes the name a service in its subnet, and all containers with the name there its replicas.
	replicas := map[netip.Prefix][]entry{}
	balanced := map[netip.Prefix]bool{}
	for _, e := range n.entriesOf(miekg.TypeA) {
		if subnet, ok := t.subnetOf(&e); ok {
			replicas[subnet] = append(replicas[subnet], e)
			if marked[container{e.host, e.owner}] {
				balanced[subnet] = true
			}
		}
	}

	for _, subnet := range slices.SortedFunc(maps.Keys(balanced), netip.Prefix.Compare) {
		s := Service{Name: name, Subnet: subnet}
		s.Backends, s.Others = t.splitBackends(replicas[subnet], most)
		out = append(out, s)
	}
	return out
}

// backendSeed orders equally near replicas. It is fixed, so that backends change only for a reason, but differs
// between hosts, so that together they use all replicas.
var backendSeed = maphash.MakeSeed()

// splitBackends divides the A records of one subnet into at most maxBackends backends and the other addresses. The
// backends are the nearest of the records that an answer would have.
func (t *Table) splitBackends(entries []entry, maxBackends int) (backends, others []netip.Addr) {
	picks := t.pick(nil, entries, nil, len(entries))
	if len(picks) > maxBackends {
		// pick shuffles equally near replicas, so a stable order must decide which of them remain.
		slices.SortFunc(picks, func(a, b pickedEntry) int {
			x, y := &entries[a.index], &entries[b.index]
			return cmp.Or(
				cmp.Compare(t.hosts.list[x.host].Rank, t.hosts.list[y.host].Rank),
				cmp.Compare(maphash.String(backendSeed, x.data), maphash.String(backendSeed, y.data)),
			)
		})
		picks = picks[:maxBackends]
	}

	for _, p := range picks {
		backends = append(backends, entries[p.index].addr())
	}
	slices.SortFunc(backends, netip.Addr.Compare)

	// The entries are sorted by address, so duplicates are adjacent.
	for i := range entries {
		if a := entries[i].addr(); !slices.Contains(backends, a) {
			others = append(others, a)
		}
	}
	return backends, slices.Compact(others)
}
