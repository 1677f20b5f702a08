package copies

import (
	"context"
	"fmt"
	"slices"

	"weft/api"
	"weft/api/doctor"
	"weft/api/workload"
	"weft/docker"
	"weft/internal/abridge"
	"weft/internal/advice"
)

// maxListedHosts limits the hosts that a message names.
const maxListedHosts = 5

// CheckStart returns an error if a starting container is this host's first of a service that has a copy on another
// member. name identifies the container, and is called only if some container would be refused. If Docker does not
// respond, the result is nil, because the container may be an existing one.
func (t *Tracker) CheckStart(ctx context.Context, name func(context.Context) string) error {
	t.mu.Lock()
	hasRemote := len(t.remote) > 0
	t.mu.Unlock()
	if !hasRemote {
		return nil
	}

	unstarted, _ := t.opts.Docker.ServiceContainers(ctx, docker.Service{}, true)
	for _, c := range unstarted {
		if err := t.checkFirst(c); err != nil && name(ctx) == c.Name {
			return err
		}
	}
	return nil
}

// checkFirst returns an error if a container that has never run must not start. Its own mounts do not matter: only the
// other host's override file may have the volume.
func (t *Tracker) checkFirst(c docker.ServiceContainer) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	described := copyOf(c)
	hosts := t.hostsWithLocked(described.Service, "", workload.CopyPrimary)
	if len(hosts) == 0 || described.Role != "" || hasService(t.records, described.Service) {
		return nil
	}
	return api.BadRequest(
		"set `scale: 0` for the service on this host, or label it weft.copy=replica if both copies may answer, "+
			"or weft.copy=primary for a failover",
		"the service %s already keeps its data on %s",
		described.Service, abridge.List(hosts, maxListedHosts, " and "))
}

// Findings reports the local copies that compete with another host's, or yield to it. They are neither problems nor
// notes, because they may be intended.
func (t *Tracker) Findings() (out []doctor.Result) {
	t.mu.Lock()
	defer t.mu.Unlock()

	var texts []string
	for _, r := range t.records {
		text := "the service %s has a copy here and on %s, and hosts do not share volumes"
		hosts := t.hostsWithLocked(r.Service, r.Role)
		switch {
		case r.Removed:
			continue
		case t.hasPrimary[r.Service] && r.Role != workload.CopyPrimary:
			text = "the service %s has no name here, because its primary copy is on %s"
			hosts = t.hostsWithLocked(r.Service, workload.CopyPrimary)
		case r.Role == workload.CopyReplica:
			continue
		}
		if len(hosts) > 0 {
			texts = append(texts, fmt.Sprintf(text, r.Service, abridge.List(hosts, maxListedHosts, " and ")))
		}
	}

	// A service may have several containers here.
	slices.Sort(texts)
	for _, text := range slices.Compact(texts) {
		out = append(out, doctor.Result{
			Check: "volumes",
			OK:    true,
			Text:  text,
			Try: "find the host that has your data, and set `scale: 0` for the service on the others; if all copies " +
				"may answer, label each weft.copy=replica" + advice.ContainerLoss,
		})
	}
	return out
}
