package attach

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"weft/api"
	"weft/dns"
	"weft/docker"
)

// dockerSpec builds the Spec of a Docker container. Its NSID is not set.
func dockerSpec(c docker.Container) Spec {
	s := Spec{
		Key:    c.ID,
		Name:   c.Name,
		NetNS:  pidNetNS(c.PID),
		Labels: c.Labels,
		Health: Health{
			StartedAt:     c.Lifecycle.StartedAt,
			Checked:       c.Lifecycle.HealthCheck,
			Pending:       c.Lifecycle.HealthPending,
			Failing:       c.Unhealthy,
			StopSignalled: c.Lifecycle.StopSignalled,
			StopTimeout:   c.Lifecycle.StopTimeout,
		},
		container: c,
	}
	if !hostnameFollows(c) {
		s.Hostname, s.Domainname = c.Hostname, c.Domainname
	}
	for _, p := range c.Exposed {
		s.Ports = append(s.Ports, Port(p))
	}
	return s
}

// resolveDocker builds the Spec of a running Docker container, given its name or ID.
func resolveDocker(ctx context.Context, engine *docker.Client, name string) (Spec, error) {
	var t Spec
	c, err := inspectOwner(ctx, engine, name)
	if err != nil {
		return t, dockerError(name, err)
	}
	if c.HostNetwork() {
		return t, &api.Error{
			Msg:  fmt.Sprintf("container %s uses the host's network, so it cannot have a mesh address", name),
			Tip:  "start it without --network host",
			Code: 409,
		}
	}
	if !c.Running || c.PID == 0 {
		return t, &api.Error{
			Msg:  fmt.Sprintf("container %s is not running", name),
			Tip:  "docker start " + name,
			Code: 409,
		}
	}
	return checkNamespace(dockerSpec(c))
}

// inspectOwner inspects a container by name or ID. If it shares the network namespace of another container,
// inspectOwner returns that one, which owns the attachment.
func inspectOwner(ctx context.Context, engine *docker.Client, name string) (docker.Container, error) {
	ctx, cancel := context.WithTimeout(ctx, dockerTimeout)
	defer cancel()
	return engine.Target(ctx, name)
}

func dockerError(name string, err error) error {
	switch {
	case errors.Is(err, docker.ErrNotFound):
		return &api.Error{Msg: "there is no container " + name, Tip: "docker ps", Code: 404}
	case errors.Is(err, docker.ErrUnavailable):
		return &api.Error{
			Msg: "Docker is not responding",
			Err: err,
			Tip: "start Docker, or attach netns:/path or pid:N; if its socket is elsewhere: " +
				"weft set --docker-api unix:///PATH",
			Code: 503,
		}
	}
	return err
}

// applyDocker copies the details that only Docker containers have.
func (a *attachment) applyDocker(c docker.Container, domain string) {
	a.Servers, _ = nameServers(c)
	a.Aliases, a.Docker = a.aliases(c, domain), a.dockerViewOf(c, domain)
	if a.WithoutDNS {
		a.Aliases = nil
	}
	if a.RewriteHosts {
		a.HostsFile = hostsFile{c.HostsPath, c.Hostname, c.Domainname}
	}
}

// hostnameFollows reports whether a container's hostname was derived from its original Docker name.
func hostnameFollows(c docker.Container) bool {
	return c.Labels[LabelHostname] == c.Hostname+"."+c.Domainname
}

// aliases returns the additional names that a container has through its weft networks: its Docker name,
// hostname, --network-alias values and Compose service name. The default name and the short ID are excluded.
func (a *attachment) aliases(c docker.Container, domain string) (out []string) {
	if len(a.Networks) == 0 {
		return nil
	}
	names := []string{c.Hostname}
	for _, n := range c.Networks {
		if slices.ContainsFunc(a.Networks, func(e endpoint) bool { return e.Network == n.ID }) {
			names = append(names, n.Names...)
		}
	}
	if hostnameFollows(c) { // after `docker rename` another container may have that name
		names = slices.DeleteFunc(names, func(s string) bool { return s == c.Hostname })
	}
	names = append(names, c.Name)
	for _, name := range names {
		name = strings.ToLower(strings.TrimSuffix(name, "."))
		if name == "" || name == shortKey(c.ID) {
			continue
		}
		if !strings.HasSuffix(name, "."+domain) {
			name += "." + domain
		}
		if fqdn, err := dns.ValidName(name, domain); err == nil && fqdn != a.Default && len(out) < maxAliases {
			out = append(out, fqdn)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// maxAliases limits the aliases of one container, because all containers of a host share its oplog.
const maxAliases = 64
