package denylog

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"weft/api/report"
	"weft/dns"
	"weft/dns/directory"
	"weft/router/access"
	"weft/router/accessrule"
)

const (
	maxClients     = 1024      // of one audit
	maxClientPorts = 16        // a client that uses more ports gets a rule for all
	maxAuditGap    = time.Hour // an audit is dropped after it has had no container for this long
)

// audit knows its clients by name, so it outlasts their addresses and its own containers.
type audit struct {
	name                 string
	subnets              []netip.Prefix
	containers           []string  // the keys of those that it had at the last collection
	project              string    // the container's Compose project
	since, until         time.Time // when it first and last had a container
	running              bool      // it had one at the last collection
	hadSeveralContainers bool      // it has had several at once
	clients              map[clientKey]*client
	connected            map[netip.Addr]bool // the addresses from which named clients have connected
	incomplete           bool
}

// clientKey identifies a client of an audit.
type clientKey struct {
	source   string // as a rule has it, or else an address
	isName   bool
	protocol string
}

type client struct {
	ports       []uint16 // sorted; at most maxClientPorts+1
	first, last time.Time
	// connections tells which containers are behind the client's name and the audit's, as in "shop-web-1 to shop-db".
	connections map[[2]netip.Addr]string // by source and target
}

// updateAuditsLocked gives each audited container an audit, and returns them by address. full means that the kernel may
// have missed some flows.
func (r *Recorder) updateAuditsLocked(
	plan access.Plan, ends map[netip.Addr]report.DenialEnd, full bool, now time.Time,
) map[netip.Addr]*audit {
	for key, a := range r.audits {
		a.running, a.containers = false, nil
		if now.Sub(a.until) > maxAuditGap {
			delete(r.audits, key)
		}
	}

	// A label applies to all addresses of a container.
	addrsByContainer := map[string][]netip.Addr{}
	for _, addr := range plan.Audited() {
		container := plan.Target(addr).Key
		addrsByContainer[container] = append(addrsByContainer[container], addr)
	}

	byAddr := map[netip.Addr]*audit{}
	for container, addrs := range addrsByContainer {
		name := cmp.Or(ends[addrs[0]].Name, container)
		var subnets []netip.Prefix
		for _, addr := range addrs {
			subnets = append(subnets, plan.Target(addr).Subnet)
		}

		key := fmt.Sprint(name, subnets)
		a := r.audits[key]
		if a == nil {
			a = &audit{name: name, subnets: subnets, since: now}
			a.clients, a.connected = map[clientKey]*client{}, map[netip.Addr]bool{}
			r.audits[key] = a
		}
		a.hadSeveralContainers = a.hadSeveralContainers || a.running
		a.running, a.until = true, now
		a.containers = append(a.containers, container)
		a.project = plan.Target(addrs[0]).Compose.Project
		a.incomplete = a.incomplete || full
		for _, addr := range addrs {
			byAddr[addr] = a
		}
	}
	return byAddr
}

// addClientsLocked adds flows to the audits of their targets. It logs what is new, because only the log survives a
// restart of the router.
func (r *Recorder) addClientsLocked(audits map[netip.Addr]*audit, flows []report.Denial) {
	if len(flows) == 0 {
		return
	}

	oneOffs, names := map[netip.Addr]string{}, map[netip.Addr][]string{}
	for _, record := range r.table.Records() {
		switch name := strings.TrimSuffix(record.Name, "."+r.table.Domain()); {
		// A container from `docker compose run` connects as its service. Its own name differs in each run.
		case dns.IsOneOffName(name):
			oneOffs[record.Addr] = dns.TrimOneOff(name)
		// Leave out wildcards, static records, whose owner is empty, and the names that begin with a container's ID.
		case name[0] != '*' && !strings.HasPrefix(name, record.ContainerID):
			names[record.Addr] = append(names[record.Addr], name)
		}
	}

	for _, flow := range flows {
		addr, target := r.ipv4Of(flow.Source.Address), r.ipv4Of(flow.Target.Address)
		a := audits[target]
		if a == nil {
			continue
		}

		name := cmp.Or(oneOffs[addr], flow.Source.Name)
		source := r.sourceLocked(name, addr, a.subnets, a.project)
		c, isNew := a.add(source, addr, flow)
		if isNew {
			r.opts.Log.Info("audited container has a new client",
				"name", a.name, "client", cmp.Or(source, addr.String()), "port", flow.Port, "protocol", flow.Protocol)
		}

		// The first description stays, because a job may have lost its names by the next collection.
		if ends := [2]netip.Addr{addr, target}; c != nil && c.connections[ends] == "" {
			c.connections[ends] = ownName(names, addr, cmp.Or(name, source)) + " to " + ownName(names, target, a.name)
		}
	}
}

// ownName tells the container at addr from others that have the name shared. It returns the longest of its other names,
// such as shop-web-1 for web, or else shared with the address.
func ownName(names map[netip.Addr][]string, addr netip.Addr, shared string) (own string) {
	for _, name := range names[addr] {
		if name != shared && len(name) > len(own) {
			own = name
		}
	}
	return cmp.Or(own, fmt.Sprintf("%s (%v)", shared, addr))
}

// add counts a flow from addr for a rule's source, which is empty if there is none. It returns the client, or nil if
// there is no room for it, and whether the client or the port is new.
func (a *audit) add(source string, addr netip.Addr, flow report.Denial) (c *client, isNew bool) {
	key := clientKey{source: addr.String(), protocol: flow.Protocol}
	if source != "" {
		// The client may have been listed by its address just before its name arrived.
		if nameless := a.clients[key]; nameless != nil && flow.Last.Sub(nameless.first) < renameWindow {
			delete(a.clients, key)
		}
		key.source, key.isName = source, true
		a.connected[addr] = true
	}

	c = a.clients[key]
	if c == nil {
		if len(a.clients) == maxClients {
			a.incomplete = true
			return nil, false
		}
		c = &client{first: flow.Last, connections: map[[2]netip.Addr]string{}}
		a.clients[key] = c
		isNew = true
	}
	if flow.Last.After(c.last) {
		c.last = flow.Last
	}

	i, known := slices.BinarySearch(c.ports, flow.Port)
	if known || flow.Port == 0 || len(c.ports) > maxClientPorts {
		return c, isNew
	}
	c.ports = slices.Insert(c.ports, i, flow.Port)
	return c, true
}

// sourceLocked returns the source of a rule that admits a named address to a container in some subnets, or "" if there
// is none. It is never an address, which may pass to another container.
func (r *Recorder) sourceLocked(name string, addr netip.Addr, subnets []netip.Prefix, project string) string {
	hasAddr := func(w directory.Workload) bool { return w.Addr == addr }
	if slices.ContainsFunc(r.opts.Plan().Publishers().Workloads(), hasAddr) {
		return accessrule.Published
	}

	// The report shows a container without a DNS name by its ID, which no rule can use.
	names, qualified := r.directoryLocked(), name+"."+r.opts.Domain
	match := names.Sources(qualified)
	isCurrent := slices.ContainsFunc(match.Workloads(), hasAddr)
	if name == "" || (!isCurrent && name != r.formerNames[addr].name) {
		return ""
	}

	// A container on several networks must not admit the client's namesake on another one. A client from another
	// Compose project needs the network's name too, because the container's project may have the short one.
	match = match.On(subnets)
	isForeign := func(w directory.Workload) bool {
		other := r.table.ProjectOf(w.Host, w.ID)
		return hasAddr(w) && project != "" && other != "" && other != project
	}
	if len(match.Ambiguous()) > 0 || slices.ContainsFunc(match.Workloads(), isForeign) {
		for _, service := range match.Services {
			if service.Subnet.Contains(addr) && service.Network != "" {
				name = strings.ToLower(service.String())
			}
		}
	}

	// In a rule, a name such as "published" or "10.1" means something else, unless the domain follows.
	for _, source := range []string{name, qualified} {
		rules, err := accessrule.Parse(source, r.opts.Domain)
		if err == nil && len(rules) == 1 && rules[0].Name != "" && source != accessrule.Published {
			return source
		}
	}
	return ""
}

// directoryLocked returns the current names, as access rules read them.
func (r *Recorder) directoryLocked() directory.Directory {
	names := r.opts.Plan().Directory()
	names.Table = r.table
	return names
}
