// Package dnsrewrite holds the rules of --dns-rewrite, which give this host's WireGuard clients the addresses of a mesh
// name for a name outside the mesh. It parses and matches the rules, and reports those that have no effect. The DNS
// server builds the answers.
//
// [Rules] are immutable after parsing, and safe for concurrent use.
package dnsrewrite

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"weft/api/report"
	"weft/dns"
	"weft/internal/abridge"
)

// maxRules limits the rules of one host, as docs/limits.md states.
const maxRules = 256

// Rules maps names and wildcards to short mesh names, or to "" for an exemption. All names are in lower case, and have
// no trailing dot.
type Rules map[string]string

// Parse parses items of the form [*.]NAME=[SERVICE].
func Parse(items []string) (Rules, error) {
	if len(items) > maxRules {
		return nil, fmt.Errorf("%d rules exceed the limit of %d: use wildcards, as in *.example.com=proxy",
			len(items), maxRules)
	}

	rules := Rules{}
	for _, item := range items {
		pattern, target, err := parseRule(strings.TrimSpace(item))
		if err != nil {
			return nil, err
		}
		if earlier, ok := rules[pattern]; ok && earlier != target {
			return nil, fmt.Errorf("%q has two different rules: remove one", pattern)
		}
		rules[pattern] = target
	}
	return rules, nil
}

func parseRule(item string) (pattern, target string, err error) {
	pattern, target, ok := strings.Cut(item, "=")
	if !ok {
		return "", "", fmt.Errorf("%q is not NAME=SERVICE, as in photos.example.com=proxy", item)
	}
	if _, err := dns.ParseDomain(strings.TrimPrefix(pattern, "*.")); err != nil {
		return "", "", err
	}

	// Clients cannot resolve NAME.NETWORK.
	if strings.Contains(target, ".") {
		return "", "", fmt.Errorf("%q is not a short name: use a container's name or alias, without dots", target)
	}

	// An empty target exempts the name from a wildcard's rule.
	if _, err := dns.ParseTarget(target); err != nil && target != "" {
		return "", "", err
	}
	return normalize(pattern), normalize(target), nil
}

func normalize(name string) string { return strings.ToLower(strings.TrimSuffix(name, ".")) }

// Target returns the mesh name of the most specific rule for a name, or "" if the name keeps its public answer.
func (r Rules) Target(name string) string {
	name = normalize(name)
	target, found := r[name]
	// Without an exact rule, try the wildcard of each parent domain, longest first.
	for !found && strings.Contains(name, ".") {
		_, name, _ = strings.Cut(name, ".")
		target, found = r["*."+name]
	}
	return target
}

// Notices reports the targets that no client can resolve. clients has the addresses of each client. Without any, a
// target counts as resolvable if it is on some network.
func (r Rules) Notices(names *dns.Table, clients [][]netip.Prefix) []report.Notice {
	// A client without addresses stands for one that is on all networks.
	if len(clients) == 0 {
		clients = [][]netip.Prefix{nil}
	}

	var missing []string
	for _, target := range slices.Compact(slices.Sorted(maps.Values(r))) {
		resolves := func(addrs []netip.Prefix) bool { return len(names.LookupReachable(addrs, target)) > 0 }
		if target != "" && !slices.ContainsFunc(clients, resolves) {
			missing = append(missing, target)
		}
	}
	if len(missing) == 0 {
		return nil
	}

	return []report.Notice{{
		Code: report.NoticeRewriteUnused,
		Message: "WireGuard clients get the public answers, because none of them can resolve these targets of " +
			"--dns-rewrite: " + abridge.List(missing, 5, " and "),
		Hint: "start the container or its host, connect it to a network of the clients, or correct the name",
	}}
}
