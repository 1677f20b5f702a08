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

// noteIdleContainers notes the containers that serve nothing although nobody has stopped them.
func noteIdleContainers(f Facts) (out []Result) {
	if names := f.Networks.Restarting; len(names) > 0 {
		text := "Docker is restarting " + abridgedList(names) + " after an exit, as in a crash loop"
		out = append(out, Note("services", text, StateRestarting.Finding(names[0]).Try))
	}
	if names := f.Networks.Paused; len(names) > 0 {
		text := "Docker has paused " + abridgedList(names) + "; a paused container stays in DNS, but serves nothing"
		out = append(out, Note("services", text, StatePaused.Finding(names[0]).Try))
	}
	if names := f.Networks.Absent; len(names) > 0 {
		out = append(out, Note("services",
			"Docker has started on another data directory, which lacks "+abridgedList(names),
			"check that Docker's disk is mounted at the directory that `docker info -f '{{.DockerRootDir}}'` prints; "+
				"if you have emptied it on purpose, weft forgets these containers after a week"))
	}
	return out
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
