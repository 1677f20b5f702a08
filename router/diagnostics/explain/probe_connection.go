package explain

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"weft/api/doctor"
	"weft/dns/directory"
	"weft/router/access"
	"weft/router/accessrule"
)

// addProbe sends a TCP probe to the target from the first local source that the rules allow, and appends the outcome to
// that source's result. It adds no result and fails none, because scripts take the results for the assessment of the
// rules.
func (ex *Explainer) addProbe(
	ctx context.Context, p access.Plan, x explanation, results []doctor.Result,
) (answered bool) {
	if x.Proto != accessrule.TCP || x.families[0] != ipv4 {
		return false
	}

	for i, source := range x.sources {
		result := x.resultToProbe(i, results)
		local := p.Target(source.addr)
		if result == nil || local == nil {
			continue
		}

		err := ex.sendProbe(ctx, probe{source: local, from: source.addr, to: x.Target, port: x.Port})
		switch {
		case errors.Is(err, errUntested):
			// The probe could not be sent from this source, so try the next.
			continue
		case err == nil:
			result.Text += fmt.Sprintf("; a probe from %v is answered", source.addr)
		default:
			result.Text += fmt.Sprintf("; but a probe from %v fails: %v", source.addr, err)
			result.Note, result.Try = true, probeHint
			if errors.Is(err, errRefused) {
				result.Try = "weft doctor " + x.Target.String()
			}
		}
		return err == nil
	}

	// No host probes at the request of another, so the operator must repeat the command there.
	for i, o := range x.origins {
		result := x.resultToProbe(i, results)
		if result != nil && !o.host.Self {
			result.ProbeOn = hostArgument(x.state, o.host.ID)
			break
		}
	}
	return false
}

// resultToProbe returns the result that describes a source, or nil unless the source's host would probe from it. A
// probe of a denied connection would appear in `weft denied`.
func (ex explanation) resultToProbe(i int, results []doctor.Result) *doctor.Result {
	outcome := ex.outcomeOf(i, ipv4)
	if !outcome.OK || !ex.origins[i].assessment.sourceAt(i).CanProbe || ex.sources[i].addr == ex.Target {
		return nil
	}

	// Sources with the same outcome share a result.
	at := slices.IndexFunc(results, func(r doctor.Result) bool { return strings.HasSuffix(r.Text, outcome.Text) })
	if at < 0 {
		return nil
	}
	return &results[at]
}

// isAvoided reports whether an end is an unhealthy replica beside a healthy one, which gets its clients.
func (e end) isAvoided() bool {
	isUnhealthyEnd := func(w directory.Workload) bool { return w.Addr == e.addr && w.State == directory.Unhealthy }
	isHealthy := func(w directory.Workload) bool { return w.State == directory.Healthy }
	replicas := e.service.Workloads
	return slices.ContainsFunc(replicas, isUnhealthyEnd) && slices.ContainsFunc(replicas, isHealthy)
}
