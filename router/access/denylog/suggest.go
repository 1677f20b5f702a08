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
	firstEphemeralPort = 32768 // the start of Linux's default range of ephemeral ports
	firstRangePort     = 10000 // where the ranges of RTP and passive FTP usually start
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

// caveats returns the warnings that `weft denied` prints beside a suggested weft.allow label. An audit records which
// clients connect to a container, and the label has a rule for each client's name and ports. A rule is not an exact
// copy of what was seen, so each caveat names one way in which the label admits more or less. self is this host's ID.
func (a *audit) caveats(names directory.Directory, self string) (out []string) {
	var (
		withoutRule    []string // clients for which the label has no rule
		onAllPorts     []string // clients whose rule has all ports
		onRandomPorts  []string // clients whose ports may differ next time
		notRunning     []string // clients whose name no container has now
		publishedRules []string // the rules for connections that come through published ports
		allConnections []string // the connections of all clients that have a rule, as in "shop-web-1 to shop-db"
		namesakes      []string // containers that have a client's name, but have not connected
		seenUnderName  []string // the connections that were made under those names
	)
	// Sort the clients into those lists. A client can be in several.
	for key, client := range a.clients {
		switch {
		case len(client.rules(key)) == 0:
			withoutRule = append(withoutRule, key.source+" ("+key.protocol+")")
			continue
		case len(client.ports) > maxClientPorts:
			onAllPorts = append(onAllPorts, key.source)
		case client.mayUseRandomPorts():
			onRandomPorts = append(onRandomPorts, key.source)
		}

		connections := slices.Collect(maps.Values(client.connections))
		allConnections = append(allConnections, connections...)
		if key.source == accessrule.Published {
			publishedRules = append(publishedRules, client.rules(key)...)
			continue
		}

		// A rule admits every container that has the name now.
		admitted := names.Sources(key.source, a.subnets...).On(a.subnets).Workloads()
		if len(admitted) == 0 {
			notRunning = append(notRunning, key.source)
		}
		for _, w := range admitted {
			if !a.connected[w.Addr] {
				namesakes = append(namesakes, fmt.Sprintf("%s (%v)", key.source, w.Addr))
				seenUnderName = append(seenUnderName, connections...)
			}
		}
	}

	// The audit sees only this host, but the audited name may have replicas on others.
	var remoteReplicas []string
	for _, w := range names.Find(a.name, a.subnets...).On(a.subnets).Workloads() {
		if w.Host != self {
			remoteReplicas = append(remoteReplicas, w.Addr.String())
		}
	}

	// Each list that is not empty becomes one line.
	addCaveat := func(text string, items []string) {
		if len(items) > 0 {
			out = append(out, text+": "+listFirstFew(items))
		}
	}
	if a.hadSeveralContainers {
		addCaveat("several containers have had this name, so split the label unless they are replicas", allConnections)
	}
	addCaveat("left out of the label, for lack of a name or a port", withoutRule)
	addCaveat("replicas on other hosts have their own clients, so add the rules suggested for them", remoteReplicas)
	addCaveat("not running, and admitted again only under the same name", notRunning)
	addCaveat("admitted through any port that any host publishes, now or later", publishedRules)
	if len(namesakes) > 0 {
		out = append(out, "also admitted, although they have not connected: "+listFirstFew(namesakes)+
			"; the audit saw only "+listFirstFew(seenUnderName))
	}
	addCaveat("admitted to all ports, because they use many", onAllPorts)
	addCaveat("admitted to high ports, which may be random, so allow the server's whole range if it has one",
		onRandomPorts)
	return out
}

// portCaveats names the published ports that would bypass an audit's suggested label, which may be empty.
func (r *Recorder) portCaveats(a *audit, label string) []string {
	var ports []string
	for _, container := range a.containers {
		ports = append(ports, r.opts.BypassingPorts(container, strings.TrimPrefix(label, workload.LabelAllow+"="))...)
	}
	if ports == nil {
		return nil
	}
	return []string{"published with -p, which the audit does not see and rules do not cover, so remove each, " +
		"bind it to 127.0.0.1, or add published:PORT to the label if anyone may connect: " + listFirstFew(ports)}
}

// mayUseRandomPorts reports whether the server may have chosen the ports that a client has connected to at random. A
// single port below the ephemeral ones is usually fixed, as MongoDB's 27017 is.
func (c *client) mayUseRandomPorts() bool {
	highest := slices.Max(c.ports)
	return highest >= firstEphemeralPort || (highest >= firstRangePort && len(c.ports) > 1)
}

// listFirstFew sorts items in place, and lists the first of the distinct ones.
func listFirstFew(items []string) string {
	slices.Sort(items)
	return abridge.List(slices.Compact(items), 10, " and ")
}
