package denylog

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"weft/api/report"
	"weft/api/workload"
	"weft/dns/directory"
	"weft/internal/abridge"
	"weft/router/accessrule"
)

const (
	firstRandomPort = 32768 // the start of Linux's default range of ephemeral ports
	firstRangePort  = 10000 // where the ranges of RTP and passive FTP usually start
)

// ruleSuffixes has the protocols that a rule can name.
var ruleSuffixes = map[string]string{"tcp": "", "udp": "/udp"}

// describe returns the audit with the label that admits its clients, and what to check before using that. self is this
// host's ID.
func (a *audit) describe(names directory.Directory, self, domain string) report.Audit {
	out := report.Audit{Name: a.name, Since: a.since.UTC().Truncate(time.Second), Clients: []report.AuditedClient{}}
	for _, subnet := range a.subnets {
		out.Networks = append(out.Networks, cmp.Or(names.Networks.Name(subnet), subnet.String()))
	}

	var rules []string
	for key, c := range a.clients {
		rules = append(rules, c.rules(key)...)
		out.Clients = append(out.Clients, report.AuditedClient{
			Source:   key.source,
			Protocol: key.protocol,
			Ports:    slices.Clone(c.ports),
			Last:     c.last,
		})
	}
	slices.Sort(rules)
	slices.SortFunc(out.Clients, func(x, y report.AuditedClient) int {
		return cmp.Or(cmp.Compare(x.Source, y.Source), cmp.Compare(x.Protocol, y.Protocol))
	})

	// A label that is empty, or exceeds the limits of the parser, would deny everything.
	value := strings.Join(rules, ",")
	_, err := accessrule.Parse(value, domain)
	out.Incomplete = a.incomplete || err != nil
	if value != "" && !out.Incomplete {
		out.Label = workload.LabelAllow + "=" + value
	}

	out.Caveats = a.caveats(names, self)
	return out
}

// rules returns the rules that admit a client. There are none if it lacks a name, or a port that a rule can have.
func (c *client) rules(key clientKey) (rules []string) {
	suffix, hasPorts := ruleSuffixes[key.protocol]
	switch {
	case !key.isName || !hasPorts:
		return nil
	case len(c.ports) > maxClientPorts:
		return []string{key.source + ":1-65535" + suffix}
	}

	for _, port := range c.ports {
		rules = append(rules, fmt.Sprintf("%s:%d%s", key.source, port, suffix))
	}
	return rules
}

// caveats describes where the suggested label admits more or less than what the audit has seen.
func (a *audit) caveats(names directory.Directory, self string) (out []string) {
	var leftOut, allPorts, random, absent, published, unseen, seenInstead, seen []string
	for key, c := range a.clients {
		switch {
		case len(c.rules(key)) == 0:
			leftOut = append(leftOut, key.source+" ("+key.protocol+")")
			continue
		case len(c.ports) > maxClientPorts:
			allPorts = append(allPorts, key.source)
		// A single port below the ephemeral ones is usually fixed, as MongoDB's 27017 is.
		case slices.Max(c.ports) >= firstRandomPort, slices.Max(c.ports) >= firstRangePort && len(c.ports) > 1:
			random = append(random, key.source)
		}

		connections := slices.Collect(maps.Values(c.connections))
		seen = append(seen, connections...)
		if key.source == accessrule.Published {
			published = append(published, c.rules(key)...)
			continue
		}

		admitted := names.Sources(key.source, a.subnets...).On(a.subnets).Workloads()
		if len(admitted) == 0 {
			absent = append(absent, key.source)
		}
		for _, w := range admitted {
			if !a.connected[w.Addr] {
				unseen = append(unseen, fmt.Sprintf("%s (%v)", key.source, w.Addr))
				seenInstead = append(seenInstead, connections...)
			}
		}
	}

	var elsewhere []string
	for _, w := range names.Find(a.name, a.subnets...).On(a.subnets).Workloads() {
		if w.Host != self {
			elsewhere = append(elsewhere, w.Addr.String())
		}
	}

	add := func(text string, items []string) {
		if len(items) > 0 {
			out = append(out, text+": "+listFirstFew(items))
		}
	}
	if a.shared {
		add("several containers have had this name, so split the label unless they are replicas", seen)
	}
	add("left out of the label, for lack of a name or a port", leftOut)
	add("replicas on other hosts have their own clients, so add the rules suggested there", elsewhere)
	add("not running, and admitted again only under the same name", absent)
	add("admitted through any port that any host publishes, now or later", published)
	add("also admitted, although they have not connected", unseen)
	if len(unseen) > 0 {
		out[len(out)-1] += "; the audit saw only " + listFirstFew(seenInstead)
	}
	add("admitted to all ports, because they use many", allPorts)
	add("admitted to high ports, which may be random, so allow the server's whole range if it has one", random)
	return out
}

// listFirstFew sorts items in place, and lists the first of the distinct ones.
func listFirstFew(items []string) string {
	slices.Sort(items)
	return abridge.List(slices.Compact(items), 10, " and ")
}
