package access

import (
	"maps"
	"slices"
	"time"

	"weft/dns"
	"weft/dns/directory"
	"weft/mesh/oplog"
	"weft/router/payload"
	"weft/router/replicated"
)

// projectNameKind announces the names that Compose projects have. DNS records do not suffice, because a rule must not
// admit another project's api while the project's own is stopped.
var projectNameKind = replicated.Kind[payload.NameKey]{
	ID:      oplog.KindProjectName,
	Name:    "names of Compose projects",
	Encode:  payload.EncodeName,
	Parse:   payload.ParseName,
	Compare: payload.NameKey.Compare,
}

// projectNameLinger is how long a project keeps a name after its last container, so that an update leaves no gap.
const projectNameLinger = time.Minute

// localProjectNames returns this host's entries of projectNameKind.
func (g *Guard) localProjectNames() []payload.NameKey {
	// A name that was present at the last call has been removed no earlier than now, however long ago that call was.
	now := time.Now()
	for name, removedAt := range g.removedAt {
		if removedAt.IsZero() {
			g.removedAt[name] = now
		} else if now.Sub(removedAt) > projectNameLinger {
			delete(g.removedAt, name)
		}
	}

	for _, name := range g.opts.Containers.ProjectNames() {
		g.removedAt[name] = time.Time{}
	}
	return slices.Collect(maps.Keys(g.removedAt))
}

// withoutOtherProjects removes from a name's match the containers that are known to belong to another Compose project,
// if the given project has that name itself. NAME.NETWORK means all that have the name on that network.
func (s sourceResolver) withoutOtherProjects(m directory.Match, project string) directory.Match {
	if project == "" || m.Qualified {
		return m
	}

	// The live records also cover hosts that announce no projectNameKind, such as those of release 0.16.0.
	table := s.names.Table
	hasName := slices.ContainsFunc(m.Consulted, func(fqdn string) bool {
		return s.projectNames[payload.ProjectName(project, fqdn)]
	})
	for _, w := range m.Workloads() {
		hasName = hasName || table.ProjectOf(w.Host, w.ID) == project
		if w.ID != "" {
			m.Consulted = append(m.Consulted, dns.ProjectName(w.ID)+"."+table.Domain())
		}
	}
	if !hasName {
		return m
	}

	isForeign := func(w directory.Workload) bool {
		other := table.ProjectOf(w.Host, w.ID)
		return other != "" && other != project
	}
	for i, service := range m.Services {
		m.Services[i].Workloads = slices.DeleteFunc(service.Workloads, isForeign)
	}
	m.Services = slices.DeleteFunc(m.Services, func(v directory.Service) bool { return len(v.Workloads) == 0 })
	return m
}
