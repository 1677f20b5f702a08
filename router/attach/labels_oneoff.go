package attach

import (
	"slices"
	"strings"

	"weft/dns"
	"weft/docker"
)

// Labels that Compose sets.
const (
	labelComposeService = "com.docker.compose.service"
	labelComposeOneOff  = "com.docker.compose.oneoff"
)

// isClientOnly reports whether a container is a one-off without its service's alias. It has the service's hostname
// too, which must not make it a replica.
func isClientOnly(c docker.Container) bool {
	service := c.Labels[labelComposeService]
	hasAlias := func(n docker.Network) bool {
		addedByDocker := service == c.Hostname && slices.Contains(n.Aliases, shortKey(c.ID))
		return slices.Contains(n.Aliases, service) && !addedByDocker
	}
	return strings.EqualFold(c.Labels[labelComposeOneOff], "true") && !slices.ContainsFunc(c.Networks, hasAlias)
}

// sharedHostname returns the fully qualified hostname that the user has chosen for a container, or "".
func sharedHostname(t Spec, domain string) string {
	short := strings.TrimSuffix(strings.ToLower(strings.TrimSuffix(t.Hostname, ".")), "."+domain)
	fqdn, err := dns.ValidName(short+"."+domain, domain)
	if err != nil || short == "" || short == shortKey(t.Key) {
		return ""
	}
	return fqdn
}

// applyOneOff handles a container of `docker compose run`, which has its service's labels but not its alias. It acts as
// the service when it connects, but serves nothing. With --use-aliases it is an ordinary replica.
func (a *attachment) applyOneOff(t Spec, domain string) {
	a.OneOff = nil
	var acts []string
	if hostname := sharedHostname(t, domain); hostname != "" && isClientOnly(t.container) {
		acts = []string{hostname}
		a.Aliases = slices.DeleteFunc(slices.Clone(a.Aliases), func(alias string) bool { return alias == hostname })
	}
	service, err := dns.ValidName(t.Labels[labelComposeService]+"."+domain, domain)
	if !strings.EqualFold(t.Labels[labelComposeOneOff], "true") || err != nil || a.WithoutDNS ||
		service == a.Default || slices.Contains(a.Aliases, service) {
		return
	}
	a.OneOff = slices.Compact(slices.Sorted(slices.Values(slices.Concat(acts, a.Balance, []string{service}))))
	a.Balance, a.Offers = nil, nil
}

// oneOffRecords calls f for the records by which access rules on all hosts recognize a one-off container.
func (a *attachment) oneOffRecords(domain string, f func(attachedName)) {
	for _, service := range a.OneOff {
		fqdn := dns.OneOffName(service, domain)
		for _, p := range a.Addrs {
			if fqdn != "" {
				f(attachedName{FQDN: fqdn, Addr: p.Addr()})
			}
		}
	}
}
