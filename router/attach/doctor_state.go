package attach

import (
	"cmp"
	"context"

	"weft/api/doctor"
	"weft/docker"
	"weft/internal/hint"
)

// StateOf returns the state of the running workload with that key.
func (m *Manager) StateOf(ctx context.Context, key string) doctor.State {
	a := m.store.get(key)
	if a == nil {
		return ""
	}
	return a.stateGiven(m.inspectRunning(ctx, a))
}

// inspectRunning returns what Docker knows about a running attachment, or zero. Docker answers no inspection of a
// container that it is starting.
func (m *Manager) inspectRunning(ctx context.Context, a *attachment) (ctr docker.Container) {
	if a.isDocker() && a.running && !a.starting {
		ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
		defer cancel()
		// Doctor also works without Docker.
		ctr, _ = m.opts.Docker.Inspect(ctx, a.Key)
	}
	return ctr
}

// stateGiven returns the state of a running attachment. ctr is the inspection of its container, or of one that shares
// its namespace, and may be zero. Only that shows a pause.
func (a *attachment) stateGiven(ctr docker.Container) doctor.State {
	// Docker also calls a paused container unhealthy, so its status comes first.
	switch {
	case ctr.State != "" && ctr.State != "running":
		return doctor.State(ctr.State)
	case !a.Readiness.StopBy.IsZero():
		return doctor.StateStopping
	case a.Unhealthy:
		return doctor.StateUnhealthy
	case a.Readiness.Pending:
		return doctor.StateStarting
	}
	return ""
}

// explainStopped returns doctor.Container.Problem and Try for a Docker container that has no process.
func (ex Examiner) explainStopped(ctx context.Context, name string) (problem, try string) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	// Another check reports that Docker does not answer.
	ctr, _ := ex.opts.Docker.Inspect(ctx, name)
	if finding := doctor.State(ctr.State).Finding(name); finding.Text != "" {
		return finding.Text, finding.Try
	}
	if _, err := ex.driver.checkStart(ctx, ctr.Name); err != nil {
		return "is not running, and weft would refuse to start it: " + err.Error(),
			cmp.Or(hint.Line(err), "weft logs --tail 50")
	}
	return "is not running", ex.startHint(ctx, name, ctr)
}
