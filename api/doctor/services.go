package doctor

import (
	"fmt"
	"slices"

	"weft/api/report"
	"weft/internal/shell"
)

// checkServices reports malformed labels, failing checks of static records, and services without a healthy replica.
// Only the hosts that run such a check or replica report it, because that is where to fix it.
func checkServices(f Facts) []Result {
	out := append(f.noticeResults("services"), failingChecks(f.Report.DNS)...)

	all := report.Services(f.Report, report.ServiceFilter{MainOnly: true})
	for _, s := range all {
		// Find a container of the service on this host. failingChecks covers the static records.
		local := slices.IndexFunc(s.Replicas, func(r report.Replica) bool {
			return r.Host == f.Report.Router.ID && r.Container != ""
		})
		if local < 0 || s.Healthy() > 0 {
			continue
		}

		problem := Bad("services",
			fmt.Sprintf("%s has no healthy replica: %s is starting, stopping or failing its health check",
				s.Name, s.Replicas[local].ID()),
			"weft services "+shell.Quote(s.Name))
		// A service may be in several networks, and is reported once.
		if !slices.Contains(out, problem) {
			out = append(out, problem)
		}
	}
	// A paused replica counts as healthy, so the summary would be false.
	if len(out) > 0 || len(all) == 0 || len(f.Networks.Paused) > 0 {
		return out
	}

	text := fmt.Sprintf("%d in the mesh; those that run on this host have a healthy replica", len(all))
	if c := f.Report.Catalog; c != nil {
		text += fmt.Sprintf("; catalog at %v", c.Address)
	}
	return []Result{Good("services", text)}
}

// failingChecks reports the addresses that fail a check of this host's `weft dns-add --check`.
func failingChecks(dns *report.DNS) (out []Result) {
	if dns == nil {
		return nil
	}

	for _, e := range dns.Entries {
		// Only the host that runs a check has it in its report.
		if e.Check == "" || !e.Unhealthy {
			continue
		}

		text := fmt.Sprintf("%s: %v fails its health check %s", e.Name, e.Address, e.Check)
		if e.CheckError != "" {
			text += ": " + e.CheckError
		}
		out = append(out, Bad("services", text,
			fmt.Sprintf("repair the server, or remove it: weft dns-remove %v -h '%s.%s'",
				e.Address, e.Name, dns.Domain)))
	}
	return out
}
