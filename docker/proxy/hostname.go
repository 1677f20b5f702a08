package proxy

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
)

const maxHostname = 64 // bytes, with the domain: Docker refuses more

var (
	// hostLabel matches the container names that are also used as hostnames.
	hostLabel = regexp.MustCompile(`^[a-zA-Z0-9]([a-zA-Z0-9-]*[a-zA-Z0-9])?$`)
	// derivedHostname is more liberal, because the user asked for that name.
	derivedHostname = regexp.MustCompile(`^\w([\w-]*\w)?(\.\w([\w-]*\w)?)*$`)
)

// deriveHostname derives the hostname of a container from its name and labels. An empty result leaves the
// choice to Docker; the error then explains why a name that the user asked for cannot be used.
func (o Options) deriveHostname(name string, labels map[string]json.RawMessage) (string, error) {
	derived := name
	if o.HostnameFromLabel != "" {
		var value string
		if json.Unmarshal(labels[o.HostnameFromLabel], &value) == nil && value != "" {
			derived = value
		}
	}
	if o.HostnameMatch != nil && derived != "" {
		derived = o.HostnameMatch.ReplaceAllString(derived, o.HostnameReplacement)
	}
	derived = strings.TrimSuffix(derived, "."+o.Domain)

	fits := len(derived)+1+len(o.Domain) <= maxHostname
	switch {
	case derived == name && fits && hostLabel.MatchString(name):
		return name, nil
	case derived == name, derived == "":
		return "", nil
	case !fits:
		return "", fmt.Errorf("weft did not set the hostname %q: with the domain it exceeds %d bytes",
			derived, maxHostname)
	case !derivedHostname.MatchString(derived):
		return "", fmt.Errorf("weft did not set the hostname %q: it is not a valid DNS name", derived)
	}
	return derived, nil
}

// setNames gives the container its hostname and weft's labels. The warning is for the client.
func (q *createRequest) setNames(all *object, name string, opts Options) (warning error) {
	label := func(key, value string) {
		if q.Labels == nil {
			q.Labels = map[string]json.RawMessage{}
		}
		q.Labels[key] = encode(value)
		all.set("Labels", q.Labels)
	}

	if opts.WithoutDNSLabel != "" {
		label(opts.WithoutDNSLabel, "true")
		return nil
	}
	if opts.Domain == "" || q.Hostname != "" || q.Domainname != "" || q.HostConfig.UTSMode == "host" {
		return nil
	}

	hostname, warning := opts.deriveHostname(name, q.Labels)
	if hostname == "" {
		return warning
	}

	all.set("Hostname", hostname)
	all.set("Domainname", opts.Domain)
	// A derived hostname does not follow `docker rename`.
	if hostname == name {
		label(opts.HostnameLabel, hostname+"."+opts.Domain)
	}
	return nil
}
