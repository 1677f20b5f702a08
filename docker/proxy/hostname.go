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

	// The caller sets the domain separately.
	derived = strings.TrimSuffix(derived, "."+o.Domain)

	fits := len(derived)+1+len(o.Domain) <= maxHostname
	// If the options have left the container's name unchanged, the user has asked for nothing, so an unsuitable name is
	// no error.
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
func (r *createRequest) setNames(root *object, name string, opts Options) (warning error) {
	setLabel := func(key, value string) {
		if r.Labels == nil {
			r.Labels = map[string]json.RawMessage{}
		}
		r.Labels[key] = encode(value)
		root.set("Labels", r.Labels)
	}

	if opts.WithoutDNSLabel != "" {
		setLabel(opts.WithoutDNSLabel, "true")
		return nil
	}

	// Keep a hostname that the user has chosen. A container in the host's UTS namespace cannot have its own.
	if opts.Domain == "" || r.Hostname != "" || r.Domainname != "" || r.HostConfig.UTSMode == "host" {
		return nil
	}

	hostname, warning := opts.deriveHostname(name, r.Labels)
	if hostname == "" {
		return warning
	}

	root.set("Hostname", hostname)
	root.set("Domainname", opts.Domain)
	// The label tells weft that the hostname only mirrors the container's name, so that the DNS name follows `docker
	// rename`. A hostname that the options have derived does not follow it.
	if hostname == name {
		setLabel(opts.HostnameLabel, hostname+"."+opts.Domain)
	}
	return nil
}
