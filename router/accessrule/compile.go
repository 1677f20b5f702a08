package accessrule

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"

	"weft/host"
	"weft/internal/prefixes"
)

// Compile returns the firewall's permits for the IPv4 address to, sorted by source. Each address or network gets at
// most one permit per rule that names it, whatever other networks contain it, and the permits of one source do not
// overlap. ok is false, and there are no permits, if more than limit would be needed.
func (rs Rules) Compile(resolve Resolver, to netip.Addr, limit int) (permits []host.AllowRule, ok bool) {
	// Only a damaged state file can have another kind of address, which the firewall then refuses.
	if !to.Is4() {
		return nil, true
	}

	sources := rs.bySource(resolve)
	for _, source := range slices.SortedFunc(maps.Keys(sources), netip.Prefix.Compare) {
		for _, p := range union(slices.Concat(sources[source]...)) {
			permits = append(permits, host.AllowRule{
				To:          to.As4(),
				FirstSource: source.Addr().As4(),
				LastSource:  prefixes.Last(source).As4(),
				Proto:       p.Proto,
				FirstPort:   p.First,
				LastPort:    p.Last,
			})
		}
		if len(permits) > limit {
			return nil, false
		}
	}
	return permits, true
}

// bySource returns the port lists of each IPv4 network and address. The addresses of a name share one list.
func (rs Rules) bySource(resolve Resolver) map[netip.Prefix][][]Ports {
	// The rules of one name are merged first, so that its ports are sorted once, however many addresses it has.
	sources := map[netip.Prefix][][]Ports{}
	named := map[string][]Ports{}
	for _, r := range rs {
		if r.Name != "" {
			named[r.Name] = append(named[r.Name], r.Ports)
		} else {
			sources[r.Net] = append(sources[r.Net], []Ports{r.Ports})
		}
	}

	for name, ports := range named {
		ports = union(ports)
		for _, a := range resolve(name) {
			if a.Is4() {
				p := netip.PrefixFrom(a, 32)
				sources[p] = append(sources[p], ports)
			}
		}
	}
	return sources
}

// union sorts the ranges and merges those that overlap, in place.
func union(all []Ports) []Ports {
	slices.SortFunc(all, func(a, b Ports) int {
		return cmp.Or(cmp.Compare(a.Proto, b.Proto), cmp.Compare(a.First, b.First))
	})

	out := all[:0]
	for _, p := range all {
		switch n := len(out) - 1; {
		case p.Proto == 0: // it sorts first, and includes the rest
			return all[:1]
		case n >= 0 && out[n].Contains(p.Proto, p.First):
			// The range begins inside the previous one, which grows to include it.
			out[n].Last = max(out[n].Last, p.Last)
		default:
			out = append(out, p)
		}
	}
	return out
}
