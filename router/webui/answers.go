package webui

// This file adds what the other hosts answer to the pages of root and Docker's users. No page waits for an answer:
// each update combines a fresh report with the last answers that have arrived.

import (
	"cmp"
	"context"
	"maps"
	"reflect"
	"slices"
	"sync"
	"time"

	"weft/api/report"
)

const (
	// askInterval is how often the hosts are asked while a page is open.
	askInterval = 3 * time.Second
	maxEvents   = 100
)

// answers is the result of asking all hosts once.
type answers struct {
	report.Overview
	events    []report.Event
	workloads []report.Workload
	reported  map[workloadKey]report.Workload // as the report had them before the hosts were asked
}

type workloadKey struct{ host, id string }

// askHosts takes about a second if a host is silent.
func (s Sources) askHosts(string) (a answers) {
	rep := s.Report()
	var asking sync.WaitGroup
	asking.Go(func() { a.events = s.Events(context.Background(), maxEvents) })
	a.Overview = s.Overview(context.Background(), rep)
	asking.Wait()

	a.workloads, a.reported = a.Workloads(), map[workloadKey]report.Workload{}
	for _, w := range report.Workloads(rep) {
		a.reported[workloadKey{w.HostID, w.ID}] = w
	}
	return a
}

// privilegedView returns a function that builds the next view model for one page of root or a user of Docker.
func (s Sources) privilegedView(rounds *sharedCalls[answers]) func() viewModel {
	var pending *call[answers]
	var last *answers
	return func() viewModel {
		if pending != nil {
			select {
			case <-pending.done:
				last, pending = &pending.result, nil
			default:
			}
		}

		rep := s.Report()
		model := viewModelOf(rep)
		// A router that is starting knows no hosts yet.
		if model.Self == "" {
			return model
		}
		if pending == nil {
			pending = rounds.join("")
		}

		model.Privileged, model.Ports = true, s.Ports()
		model.Incomplete = "The other hosts have not answered yet."
		if last != nil {
			model.addAnswers(rep, last)
		}
		return model
	}
}

// addAnswers completes a view model of rep. This host's ports and denials are in it already.
func (m *viewModel) addAnswers(rep report.Report, a *answers) {
	m.Gaps, m.Incomplete = a.Gaps, a.Gaps.Footer()
	maps.DeleteFunc(m.Unnamed, func(host string, _ int) bool { return a.Occupants[host] != nil })
	m.setContainers(a.updatedWorkloads(m.Containers, m.Self))
	m.setNetworks(report.Inventory{Report: rep, Occupants: a.Occupants, Gaps: a.Gaps}.Networks())

	for _, p := range a.Ports {
		if p.HostID != m.Self {
			m.Ports = append(m.Ports, p)
		}
	}

	denied := a.Denied
	denied.Connections = slices.DeleteFunc(slices.Clone(denied.Connections), func(d report.Denial) bool {
		return d.HostID == m.Self
	})
	m.addDenied(denied)

	for _, e := range a.events {
		e.Detail = e.Description()
		m.Events = append(m.Events, e)
	}
}

// updatedWorkloads returns the answered workloads, with the changes that the report has learned of since. So a start, a
// stop or the failure of a host shows at once. reported has the containers of the latest report.
func (a *answers) updatedWorkloads(reported map[string][]container, self string) (all []report.Workload) {
	current := map[workloadKey]report.Workload{}
	for host, containers := range reported {
		for _, c := range containers {
			current[workloadKey{host, c.ID}] = c.Workload
		}
	}

	for _, w := range a.workloads {
		key := workloadKey{w.HostID, w.ID}
		now, isReported := current[key]
		delete(current, key)
		switch {
		case reflect.DeepEqual(now, a.reported[key]):
			all = append(all, w)
		case isReported:
			now.Name, now.Access = w.Name, cmp.Or(now.Access, w.Access)
			all = append(all, now)
		case w.HostID != self && a.Occupants[w.HostID] != nil:
			// A report lacks the stopped containers of other hosts. The next answer shows whether it was removed.
			w.Health, w.State = report.WorkloadStopped, ""
			all = append(all, w)
		}
	}

	// What remains is new, unless the report had it before its host answered without it.
	for key, w := range current {
		if a.reported[key].ID == "" {
			all = append(all, w)
		}
	}
	return all
}
