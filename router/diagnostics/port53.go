package diagnostics

import (
	"context"
	"net/netip"
	"regexp"
	"slices"

	"weft/api/doctor"
	"weft/docker"
	"weft/internal/advice"
)

// port53Conflict reports that weft's DNS server keeps a Docker container from using port 53 of the host.
func (s *Service) port53Conflict(ctx context.Context, name string) []doctor.Result {
	ctx, cancel := context.WithTimeout(ctx, dockerTimeout)
	defer cancel()
	c, err := s.opts.Docker.Inspect(ctx, name)
	// The workload may be of another kind. If Docker is failing, the host's checks report that.
	if err != nil {
		return nil
	}

	at := deniedDNSAddr(c)
	if !at.IsValid() {
		return nil
	}
	problem, hint := s.opts.Port53.Explain(at)
	if problem == "" {
		return nil
	}

	// After a failed start, Docker 29 starts the container without its networks.
	hint += "; then recreate the container" + advice.ContainerLoss
	return []doctor.Result{doctor.Bad("ports", name+" needs the host's DNS port, but "+problem, hint)}
}

// deniedDNSAddr returns the host address on which a container has apparently failed to bind port 53, if any.
func deniedDNSAddr(c docker.Container) netip.Addr {
	// A container on the host's network binds the port itself, so only its failure shows a conflict.
	failing := !c.Running || c.Unhealthy
	if failing && c.HostNetwork() && slices.Contains(c.Exposed, docker.Port{Number: 53, Proto: "udp"}) {
		return netip.IPv4Unspecified()
	}

	// For a published port, Docker's error names the address.
	m := regexp.MustCompile(` ([0-9.]+):53[:/].*address already in use`).FindStringSubmatch(c.StartError)
	if m == nil {
		return netip.Addr{}
	}
	at, _ := netip.ParseAddr(m[1])
	return at
}
