package copies

import (
	"context"
	"errors"
	"maps"
	"slices"

	"weft/api"
	"weft/api/routerclient"
	"weft/api/workload"
	"weft/docker"
	"weft/internal/abridge"
	"weft/internal/advice"
	"weft/mesh"
	"weft/router/core"
	"weft/router/payload"
)

// Promote makes this host the home of the services of some containers, or of none if it fails. They are given by name
// or ID, and need not have run. It refuses to supersede a container of another host for which isLive, given its short
// ID, returns true. With a nil isLive, it supersedes any.
func (t *Tracker) Promote(
	ctx context.Context, containers []string, isLive func(host mesh.Host, container string) bool,
) ([]routerclient.Promotion, error) {
	// The event of a container that was just created may not have arrived.
	if err := t.Refresh(ctx, docker.Service{}); err != nil {
		return nil, err
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	var done []routerclient.Promotion
	var errs []error
	promoted := map[string]payload.Home{}
	for _, container := range containers {
		claim, err := t.newClaimLocked(container)
		if _, repeated := promoted[claim.Service]; err != nil || repeated {
			errs = append(errs, err)
			continue
		}

		// The time orders promotions between hosts without contact. A host that has heard of one outranks it, even
		// if its own clock is behind.
		claim.Rank = max(t.opts.Now().UnixNano(), t.records[claim.Service].Rank+1, primaryRank+1)
		promotion := routerclient.Promotion{Service: claim.Service, Superseded: []string{}}
		var live []hostCopy
		for _, rival := range t.rivalsLocked(claim, competes) {
			claim.Rank = max(claim.Rank, rival.Rank+1)
			promotion.Superseded = append(promotion.Superseded, rival.host.Record.Nickname)
			isLiveThere := func(id string) bool { return isLive(rival.host, id) }
			if isLive != nil && slices.ContainsFunc(rival.containers, isLiveThere) {
				live = append(live, rival)
			}
		}
		if len(live) > 0 {
			errs = append(errs, api.Conflict(
				"stop it there first, and bring its latest data to this host; if that host has just failed, retry in "+
					"15 seconds; or add --force to take its name anyway",
				"the service %s is running on %s", claim.Service, hostsOf(live)))
		}

		slices.Sort(promotion.Superseded)
		promoted[claim.Service], done = claim, append(done, promotion)
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}

	before := maps.Clone(t.records)
	for service, claim := range promoted {
		r := t.records[service]
		r.Home, r.Outranked = claim, false
		t.records[service] = r
	}
	t.recordLocked(nil)

	// The next Update also repairs a file that has a failed promotion.
	t.opts.Loops.Changed(core.Other)
	if err := t.saveLocked(); err != nil {
		t.records = before
		return nil, err
	}
	return done, nil
}

// newClaimLocked returns a claim, without a rank, for the service that a container stands for.
func (t *Tracker) newClaimLocked(container string) (payload.Home, error) {
	i := slices.IndexFunc(t.listed, func(c docker.ServiceContainer) bool {
		return container == c.Name || container == c.ID || container == shortID(c)
	})
	if i < 0 {
		return payload.Home{}, api.NotFound(
			"`docker compose ps -a` lists the names, and `docker compose up --no-start` creates the containers",
			"this host has no container %s of a Compose service", abridge.Text(container))
	}

	owner := t.ownerLocked(t.listed[i])
	networks, onMesh := t.networksOf(owner)
	if !onMesh {
		return payload.Home{}, api.BadRequest("", "%s is on no weft network, so its service needs no home", owner.Name)
	}
	for _, c := range t.listed {
		if c.Service == owner.Service && workload.CopyRole(c.Labels) == workload.CopyReplica {
			return payload.Home{}, api.Conflict(
				"remove the label, and run `docker compose up --no-start`"+advice.ContainerLoss,
				"%s is labelled weft.copy=replica, so it cannot be the home", c.Name)
		}
	}

	// Copies without state are not announced, so their hosts would lose the name without --force, and unreported.
	claim := payload.Home{Service: nameOf(owner.Service), Networks: networks}
	r := t.records[claim.Service]
	isContested := r.HasState || r.Yielded || r.Rank > 0 || len(t.rivalsLocked(claim, competes)) > 0
	if !isContested && !t.hasStateLocked(owner.Service) {
		return payload.Home{}, api.BadRequest(
			"if it mounts a directory that does not exist yet, restore that first; "+
				"if it has other state, label it weft.copy=primary first; otherwise omit it",
			"%s has no writable volume or directory, so its service needs no home", owner.Name)
	}
	return claim, nil
}

// hasStateLocked reports whether a listed container gives a service state, even if it has never run.
func (t *Tracker) hasStateLocked(service docker.Service) bool {
	return slices.ContainsFunc(t.listed, func(c docker.ServiceContainer) bool {
		hasState := len(c.Data) > 0 || workload.CopyRole(c.Labels) == workload.CopyPrimary
		return hasState && t.ownerLocked(c).Service == service
	})
}
