package copies

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"weft/api/doctor"
	"weft/api/report"
	"weft/docker"
	"weft/internal/advice"
)

// Report describes the copies of all hosts, sorted by service and host.
func (t *Tracker) Report() (out []report.Copy) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, all := range t.announced {
		for _, c := range all {
			tiesWithIt := func(o hostCopy) bool {
				return o.host.ID != c.host.ID && ties(o.Home, c.Home) && !t.isSupersededLocked(o.Home)
			}
			role := report.CopyHome
			switch {
			case t.isSupersededLocked(c.Home):
				role = report.CopySuperseded
			case c.Replica:
				role = report.CopyReplica
			case slices.ContainsFunc(all, tiesWithIt):
				role = report.CopyShared
			}

			out = append(out, report.Copy{
				Service:    c.Service,
				Host:       c.host.ID.String(),
				Nickname:   c.host.Record.Nickname,
				Role:       role,
				Networks:   networkNames(c.Home),
				Containers: c.containers,
			})
		}
	}

	slices.SortFunc(out, func(a, b report.Copy) int {
		return cmp.Or(cmp.Compare(a.Service, b.Service), cmp.Compare(a.Nickname, b.Nickname),
			cmp.Compare(a.Host, b.Host))
	})
	return out
}

// runningLocked returns the running containers of this host's recorded services, without replicas, by service.
func (t *Tracker) runningLocked() map[string][]docker.ServiceContainer {
	running := map[string][]docker.ServiceContainer{}
	for _, c := range t.listed {
		if r, known := t.records[nameOf(c.Service)]; known && c.Running && !r.Replica {
			running[r.Service] = append(running[r.Service], c)
		}
	}
	return running
}

// Notices reports this host's running copies that have no name, or answer beside another host's. Replicas may do both.
func (t *Tracker) Notices() (out []report.Notice) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for service, containers := range t.runningLocked() {
		r, name := t.records[service], containers[0].Name
		if r.Yielded {
			message, hint := t.explainLocked(r, name)
			out = append(out, report.Notice{
				Code:    report.NoticeCopySuperseded,
				Message: name + " has no DNS name: " + message,
				Hint:    hint + advice.ContainerLoss,
			})
		} else if rivals := t.rivalsLocked(r.Home, ties); len(rivals) > 0 {
			out = append(out, report.Notice{
				Code: report.NoticeSeveralCopies,
				Message: fmt.Sprintf("the service %s has state, and a copy both here and on %s: hosts do not share "+
					"volumes, and a further host would refuse it", service, hostsOf(rivals)),
				Hint: "if one copy has the data, run `weft promote " + name + "` on its host" + labelHint +
					advice.ContainerLoss,
			})
		}
	}
	slices.SortFunc(out, report.Notice.Compare)
	return out
}

// Findings reports the services that seem to be replicated, but that a further host would refuse. None is a problem,
// because each may be intended.
func (t *Tracker) Findings() (out []doctor.Result) {
	for _, n := range t.Notices() {
		if n.Code == report.NoticeSeveralCopies {
			out = append(out, doctor.Result{Check: "volumes", OK: true, Note: true, Text: n.Message, Try: n.Hint})
		}
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	running := t.runningLocked()
	for _, service := range slices.Sorted(maps.Keys(running)) {
		r := t.records[service]
		isOnlyHere := claims(r.Home) && len(t.rivalsLocked(r.Home, competes)) == 0
		if n := len(running[service]); n > 1 && r.HasState && isOnlyHere && t.hasMembers {
			out = append(out, doctor.Result{
				Check: "volumes",
				OK:    true,
				Text: fmt.Sprintf("the service %s has %d containers here, but another host would refuse it, because "+
					"it has state", service, n),
				Try: "to run it on several hosts, label it weft.copy=replica" + advice.ContainerLoss,
			})
		}
	}
	return out
}
