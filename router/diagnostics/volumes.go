package diagnostics

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"weft/api/doctor"
	"weft/api/report"
	"weft/dns"
	"weft/docker"
	"weft/internal/abridge"
	"weft/internal/advice"
	"weft/router/attach/compose"
)

// splitVolumes reports the Compose services that keep data in a volume on this host, and run on other hosts too. One of
// the copies is often an empty database that depends_on has started. The results are neither problems nor notes,
// because the copies may be replicas.
func (s *Service) splitVolumes(ctx context.Context, rep report.Report) (out []doctor.Result) {
	ctx, cancel := context.WithTimeout(ctx, dockerTimeout)
	defer cancel()

	for _, service := range report.Services(rep, report.ServiceFilter{}) {
		isLocal := func(r report.Replica) bool { return r.Host == rep.Router.ID }
		local := slices.IndexFunc(service.Replicas, isLocal)
		remote := slices.DeleteFunc(slices.Clone(service.Replicas), isLocal)
		if local < 0 || len(remote) == 0 {
			continue
		}

		// Another check reports it if Docker does not answer.
		container, _ := s.opts.Docker.Inspect(ctx, service.Replicas[local].Container)
		result, found := splitVolume(service.Name, container, remote, s.opts.Directory().Table)
		// A service may be in several networks, and is reported once.
		if found && !slices.Contains(out, result) {
			out = append(out, result)
		}
	}
	return out
}

// splitVolume judges one name, which a local container shares with replicas on other hosts.
func splitVolume(name string, c docker.Container, remote []report.Replica, t *dns.Table) (r doctor.Result, found bool) {
	// Any other name is an alias, which different services may share.
	isService := compose.IsReplica(c) && strings.EqualFold(name, c.Labels["com.docker.compose.service"])
	if !isService || len(c.Volumes) == 0 {
		return r, false
	}

	// On a shared network, other projects may have a service of the same name.
	members := projectMembers(c, t, nil)
	var hosts []string
	for _, replica := range remote {
		if members[replica.Container] && !slices.Contains(hosts, replica.Nickname) {
			hosts = append(hosts, replica.Nickname)
		}
	}

	return doctor.Result{
		Check: "volumes",
		OK:    true,
		Text: fmt.Sprintf("%s keeps %s in a volume on this host, but its service %s also runs on %s, and hosts do not "+
			"share volumes", c.Name, abridge.List(c.Volumes, 5, " and "), name, abridge.List(hosts, 5, " and ")),
		Try: "unless these are replicas, find the host that has your data, and set `scale: 0` for the service on the " +
			"others, as docs/containers.md#split-a-project-between-hosts describes" + advice.ContainerLoss,
	}, len(hosts) > 0
}
