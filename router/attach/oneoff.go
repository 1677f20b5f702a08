package attach

import (
	"slices"
	"strings"

	"weft/dns"
)

// Labels that Compose sets.
const (
	labelComposeService = "com.docker.compose.service"
	labelComposeOneOff  = "com.docker.compose.oneoff"
)

// applyOneOff handles a container of `docker compose run`, which has its service's labels but not its alias. It acts as
// the service when it connects, but serves nothing. With --use-aliases it is an ordinary replica.
func (a *attachment) applyOneOff(labels map[string]string, domain string) {
	a.OneOff = nil
	service, err := dns.ValidName(labels[labelComposeService]+"."+domain, domain)
	if !strings.EqualFold(labels[labelComposeOneOff], "true") || err != nil || a.WithoutDNS ||
		service == a.Default || slices.Contains(a.Aliases, service) {
		return
	}
	a.OneOff = slices.Compact(slices.Sorted(slices.Values(append(a.Balance, service))))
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
