package webui

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"weft/api/report"
	"weft/internal/advice"
)

// viewModel is a report arranged for the web UI. It is keyed by host and name, so that a small change yields a small
// patch.
type viewModel struct {
	Version    string // the browser reloads when it changes
	Self       string // peer ID of this host
	Domain     string // empty if DNS is disabled
	Range      string // the mesh's address range; empty while unknown
	Addresses  string // the state of the allocator; empty when it is ready
	FastPath   string // of this host
	Outage     string // see report.Outage
	Stopped    string // see report.DescribeStopped
	Unhealthy  string // see report.DescribeUnhealthy
	Alarm      bool   // a service is lost or has failed, so the banner is a warning even without a notice
	Waiting    []string
	Notices    []string
	Targets    []report.Connection            // configured targets at which no member has been reached
	Clients    map[string]report.Client       // this host's WireGuard clients, by name
	Routes     map[string]report.Route        // by prefix
	Copies     map[string]report.Copy         // by service and host
	Hosts      map[string]host                // by peer ID
	Containers map[string][]container         // by peer ID
	Networks   map[string]report.NetworkUsage // by name and subnet
	Names      map[string][]report.DNSEntry   // by name
	Services   map[string][]report.Service    // by name
	Unnamed    map[string]int                 // see report.DNS
	Denied     map[string]report.Denial       // by host, source, target, port and filter

	// These are only for root and Docker's users.
	Privileged bool
	Ports      []report.ForwardedPort // this host's have no HostID
	Events     []report.Event
	Gaps       report.Gaps
	Incomplete string // a sentence that names the hosts in Gaps
}

// maxDenials limits the denied connections of this host in a viewModel, and those of all others together, because a
// port scan changes thousands every second.
const maxDenials = 500

// addDenied adds the most recent denials.
func (m *viewModel) addDenied(d report.Denied) {
	for _, c := range d.Connections[:min(len(d.Connections), maxDenials)] {
		m.Denied[fmt.Sprintln(c.HostID, c.Source, c.Target, c.Protocol, c.Port, c.DeniedBy)] = c
	}

	const notice = "the list of denied connections is incomplete; see `weft denied`"
	isIncomplete := d.Incomplete || len(d.Connections) > maxDenials
	if isIncomplete && !slices.Contains(m.Notices, notice) {
		m.Notices = append(slices.Clip(m.Notices), notice)
	}
}

// host collects what the report contains about one host.
type host struct {
	Way     string     // see pathKind
	State   string     // as in `weft hosts`, or "connecting" or "evicted"
	Address netip.Addr // as in `weft hosts`
	Peer    report.Peer
	Link    *report.Connection `json:",omitempty"` // the tunnel from here
	Share   *report.Owner      `json:",omitempty"` // its share of the address range
}

// container is a row of `weft containers`.
type container struct {
	report.Workload
	Allows []string // the column ACCESS
}

// viewModelOf arranges a status report as the tables of the web UI. The browser receives each change as a JSON merge
// patch, which replaces a list as a whole, but a map key by key. So the large tables are maps.
func viewModelOf(rep report.Report) viewModel {
	model := viewModel{
		Version:  rep.Version,
		Self:     rep.Router.ID,
		FastPath: rep.Router.FastPath.String(),
		Waiting:  rep.Router.Waiting,
		Notices:  rep.Router.Notices,
		Hosts:    map[string]host{},
		Clients:  map[string]report.Client{},
		Copies:   map[string]report.Copy{},
		Routes:   map[string]report.Route{},
		Names:    map[string][]report.DNSEntry{},
		Services: map[string][]report.Service{},
		Unnamed:  map[string]int{},
		Denied:   map[string]report.Denial{},
	}
	if rep.Denied != nil {
		model.addDenied(*rep.Denied)
	}

	if rep.IPAM != nil {
		model.Range = rep.IPAM.Range
		// Despite its name, Addresses is a message. It tells why no addresses can be allocated, and is empty otherwise.
		if rep.IPAM.StatusDetail.Code != report.IPAMReady {
			model.Addresses = rep.IPAM.Status
		}
		model.Notices = slices.Concat(model.Notices, rep.IPAM.Conflicts)
	}

	// If a message advises `weft reset`, say what that deletes.
	messages := slices.Concat(model.Waiting, model.Notices, []string{model.Addresses})
	model.Notices = slices.Concat(model.Notices, advice.ResetNotes(messages...))

	for _, c := range rep.Clients {
		model.Clients[c.Name] = c
	}
	for _, route := range rep.Routes {
		model.Routes[route.Prefix.String()] = route
	}
	for _, c := range rep.Copies {
		model.Copies[c.Service+" "+c.Host] = c
	}

	model.addHosts(rep)
	// Just after a start or a join, hosts are still connecting. Their containers are shown with unknown health, rather
	// than as unreachable.
	model.addContainers(withAwaitedUnknown(rep))
	return model
}

// addHosts adds the members of the mesh, each with its tunnel and its share of the address range, and the targets at
// which no member has been reached.
func (m *viewModel) addHosts(rep report.Report) {
	links := map[string]*report.Connection{}
	for i, c := range rep.Router.Connections {
		if c.Peer == "" {
			m.Targets = append(m.Targets, c)
		} else {
			links[c.Peer] = &rep.Router.Connections[i]
		}
	}

	shares := map[string]*report.Owner{}
	if rep.IPAM != nil {
		for i, o := range rep.IPAM.Owners {
			shares[o.ID] = &rep.IPAM.Owners[i]
		}
	}

	// Take the state and address of each host from the rows of `weft hosts`. Passing only the router's section saves
	// counting the containers.
	hostRows := map[string]report.Host{}
	for _, h := range report.Hosts(report.Report{Router: rep.Router}) {
		hostRows[h.ID] = h
	}
	for _, member := range rep.Router.Peers {
		// Like `weft hosts`, omit the hosts that were taken over.
		if member.TakenBy != "" {
			continue
		}
		// The networks are in viewModel.Networks instead.
		member.Networks, member.DualStack = nil, nil
		h := host{
			Way:     pathKind(rep.Router, member, links[member.ID]), // such as direct or relay
			State:   cmp.Or(hostRows[member.ID].State, member.State),
			Address: hostRows[member.ID].Address,
			Peer:    member,
			Link:    links[member.ID],
			Share:   shares[member.ID],
		}
		if h.Way == connecting {
			h.State = connecting
		}
		// A snapshot omits this field, so no patch may have it.
		h.Peer.JustJoined = false
		m.Hosts[member.ID] = h
	}
}

// addContainers adds the containers, with their networks, services and DNS names. It must follow addHosts.
func (m *viewModel) addContainers(rep report.Report) {
	m.setContainers(report.Workloads(rep))
	m.setNetworks(report.Networks(rep))

	services := report.Services(rep, report.ServiceFilter{MainOnly: true, WithStopped: true})
	m.Stopped = report.DescribeStopped(services)
	m.Unhealthy = report.DescribeUnhealthy(services)
	for _, s := range services {
		m.Services[s.Name] = append(m.Services[s.Name], s)
	}

	// A host that is still connecting is no part of an outage.
	withoutConnecting := rep
	withoutConnecting.Router.Peers = slices.DeleteFunc(slices.Clone(rep.Router.Peers), func(p report.Peer) bool {
		return m.Hosts[p.ID].State == connecting
	})
	lost := report.LostServices(rep)
	m.Outage = report.Outage(withoutConnecting, lost)
	m.Alarm = len(lost) > 0 || (m.Unhealthy != "" && hasFailedService(rep))

	if rep.DNS != nil {
		m.Domain = rep.DNS.Domain
		// Containers without a DNS name on other hosts are in no table, and are only counted by host.
		maps.Copy(m.Unnamed, rep.DNS.Unnamed)
		for _, e := range rep.DNS.Entries {
			e.Container = report.ShortContainer(e.Container)
			m.Names[e.Name] = append(m.Names[e.Name], e)
		}
	}
}

func (m *viewModel) setContainers(workloads []report.Workload) {
	m.Containers = map[string][]container{}
	for _, w := range workloads {
		m.Containers[w.HostID] = append(m.Containers[w.HostID], container{w, w.Access.Words()})
	}
}

func (m *viewModel) setNetworks(networks []report.NetworkUsage) {
	m.Networks = map[string]report.NetworkUsage{}
	for _, n := range networks {
		// A name can have several subnets if hosts disagree, so the key has both.
		m.Networks[fmt.Sprintln(n.Name, n.Subnet)] = n
	}
}

// hasFailedService reports whether a service has no healthy replica, and one that is not merely starting or stopping.
func hasFailedService(rep report.Report) bool {
	inGrace := func(e report.DNSEntry) bool { return e.InGrace }
	rep.DNS = new(*rep.DNS)
	rep.DNS.Entries = slices.DeleteFunc(slices.Clone(rep.DNS.Entries), inGrace)
	return report.DescribeUnhealthy(report.Services(rep, report.ServiceFilter{MainOnly: true})) != ""
}

// pathKind returns how this host reaches another: "direct", "relay", "tcp", "connecting" or "none". It returns "self"
// for this host, "stopped" for one that announced its stop, and "evicted" for a former member.
func pathKind(router report.Router, p report.Peer, link *report.Connection) string {
	switch {
	case p.Self:
		return "self"
	case p.State == report.PeerLeft:
		return "stopped"
	case p.State == report.PeerEvicted:
		return "evicted"
	case link != nil && link.State == report.StateEstablished:
		return link.Path
	case isAwaited(router, p):
		return connecting
	}
	return "none"
}
