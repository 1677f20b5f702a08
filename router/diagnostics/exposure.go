package diagnostics

import (
	"context"
	"slices"

	"weft/api/doctor"
	"weft/router/expose/hostpath"
)

// exposureFindings reports what keeps an exposed host's programs from the mesh and its names.
func (s *Service) exposureFindings(ctx context.Context, facts doctor.Facts) (findings []doctor.Result) {
	// After a failed reconciliation, these findings would only be symptoms.
	if len(facts.Errors) > 0 {
		return nil
	}
	exposure := s.opts.Exposure()

	// An overlap has its own finding, and the suggested rule would cut the host off from the overlapping network.
	if len(facts.Overlaps) == 0 {
		for _, addr := range exposure.Addrs {
			findings = append(findings, findingsOf(hostpath.CheckRoute(addr))...)
		}
		findings = slices.Compact(findings) // a subnet may have several addresses
	}

	if exposure.DNS {
		for _, finding := range findingsOf(hostpath.CheckDNS(ctx, s.opts.Domain)) {
			finding.Check = "names"
			findings = append(findings, finding)
		}
	}
	return findings
}
