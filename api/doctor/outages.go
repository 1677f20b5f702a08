package doctor

import (
	"fmt"

	"weft/api/report"
	"weft/internal/shell"
)

// maxPortNotes keeps the notes, which come first, from displacing problems when a peer truncates the results.
const maxPortNotes = 32

// noteLostServices notes the services whose replicas are all on unreachable or stopped hosts.
func noteLostServices(f Facts) []Result {
	lost := report.LostServices(f.Report)
	if len(lost) == 0 {
		return nil
	}
	const try = "to run a service on another host, see docs/failover.md"
	return []Result{Note("services", report.Outage(f.Report, lost), try)}
}

// noteCrashLoops notes the containers that Docker is restarting.
func noteCrashLoops(f Facts) []Result {
	names := f.Networks.Restarting
	if len(names) == 0 {
		return nil
	}
	return []Result{Note("services", "Docker is restarting "+abridgedList(names)+" after an exit, as in a crash loop",
		"docker logs --tail 50 "+shell.Quote(names[0]))}
}

// noteDeadPorts notes this host's published ports that have no backend.
func noteDeadPorts(f Facts) (out []Result) {
	if f.Report.Exposed == nil {
		return nil
	}

	for _, p := range f.Report.Exposed.Published {
		if p.NoBackend == "" {
			continue
		}
		if len(out) == maxPortNotes {
			return append(out, Note("ports", "more ports have no backend", "`weft status` lists them all"))
		}
		out = append(out, Note("ports", fmt.Sprintf("port %s has no backend: %s", p.At, p.NoBackend),
			"check `weft services`; if the port is no longer needed: weft hide --publish "+shell.Quote(p.At)))
	}
	return out
}
