package inventory

import (
	"cmp"
	"context"
	"net/netip"
	"slices"

	"weft/api/report"
	"weft/internal/bools"
)

// Complete adds the hosts' containers to a report.
func (s *Service) Complete(ctx context.Context, scope Scope, rep report.Report) report.Inventory {
	// The report has this host's containers, so a user without access to Docker need not cause a request to it.
	if scope == ThisHost {
		return report.Inventory{Report: rep, Gaps: s.occupants.Withheld()}
	}

	answers, gaps := ask(ctx, s.occupants, scope, noArgs{})
	inv := report.Inventory{Report: rep, Occupants: map[string][]report.Occupant{}, Gaps: gaps}
	for _, a := range answers {
		inv.Occupants[a.HostID.String()] = a.Rows
	}
	return inv
}

// ownOccupants returns this host's occupants with their networks. The running ones come first, so that thousands of
// finished jobs cannot push them out of an answer.
func (s *Service) ownOccupants(ctx context.Context, _ noArgs) []report.Occupant {
	all := s.sources.Occupants(ctx)
	for i := range all {
		o := &all[i]
		o.Container, o.MAC = report.ShortContainer(o.Container), ""
		for _, p := range o.Addresses {
			name := s.networkOf(p.Masked())
			if !slices.Contains(o.Misplaced, p) && !slices.Contains(o.Networks, name) {
				o.Networks = append(o.Networks, name)
			}
		}
	}

	slices.SortFunc(all, func(a, b report.Occupant) int {
		return cmp.Or(bools.Int(b.Running)-bools.Int(a.Running), cmp.Compare(a.Container, b.Container))
	})
	return all
}

// networkOf returns the name of a subnet's network, or else the subnet.
func (s *Service) networkOf(subnet netip.Prefix) string {
	return cmp.Or(s.state.Directory().Networks.Name(subnet), subnet.String())
}
