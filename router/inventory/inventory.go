// Package inventory lists what only each host knows for the whole mesh: containers with their rules, published ports
// and imports, denied connections, and the owners of addresses. It asks the hosts through package meshquery. A host
// that does not answer is shown from the replicated state, and named among the gaps.
//
// A Service keeps no state, and is safe for concurrent use.
package inventory

import (
	"context"
	"net/netip"
	"sync"

	"weft/api"
	"weft/api/report"
	"weft/router/core"
	"weft/router/meshquery"
)

// Sources provides what this host knows. The router's wiring implements it.
type Sources interface {
	// Listing returns a report without notices and counters.
	Listing() report.Report
	// Occupants is attach.Manager.Occupants, with Misplaced and the applied rules.
	Occupants(context.Context) []report.Occupant
	// Ports returns this host's published ports and imports.
	Ports() []report.ForwardedPort
	// Denied returns this host's denials and audits.
	Denied() (report.Denied, error)
	VirtualIPs() []report.VirtualIP
	// IsHostAddr reports whether one of this host's own interfaces has an address.
	IsHostAddr(netip.Addr) bool
	// HostOwns reports whether an address lies in the ranges of the host with a peer ID.
	HostOwns(host string, addr netip.Addr) bool
	// Publishers returns the source addresses of all hosts' published ports, as they are replicated.
	Publishers() []netip.Addr
}

// Scope says which hosts a listing asks.
type Scope int

// The scopes.
const (
	ThisHost Scope = iota // for a caller who may not see other hosts' answers
	AllHosts
)

// ScopeOf returns the scope that the caller of an API request may have.
func ScopeOf(q *api.Request) Scope {
	if q.IsPrivileged() {
		return AllHosts
	}
	return ThisHost
}

type noArgs struct{}

// Service answers for the whole mesh.
type Service struct {
	state   core.State
	sources Sources

	occupants *meshquery.Topic[noArgs, report.Occupant]
	ports     *meshquery.Topic[noArgs, report.ForwardedPort]
	denied    *meshquery.Topic[noArgs, deniedRow]
	owners    *meshquery.Topic[netip.Addr, report.AddressOwner]
}

// New returns a Service, and registers its topics.
func New(state core.State, queries *meshquery.Service, sources Sources) *Service {
	s := &Service{state: state, sources: sources}
	s.occupants = meshquery.Register(queries, "containers", s.ownOccupants)
	s.ports = meshquery.Register(queries, "ports", s.ownPorts)
	s.denied = meshquery.Register(queries, "denied", s.ownDenied)
	s.owners = meshquery.Register(queries, "whois", s.ownOwners)
	return s
}

// Routes returns the API routes of `weft ports`, `weft denied` and `weft whois`.
func (s *Service) Routes() []api.Route {
	return []api.Route{
		{Method: "GET", Path: "/ports", ReadOnly: true, Handle: s.getPorts},
		{Method: "GET", Path: "/denied", ReadOnly: true, Handle: s.getDenied},
		{Method: "GET", Path: "/whois", ReadOnly: true, Handle: s.getWhois},
	}
}

// Overview asks all hosts, for the web UI. Only root and Docker's users may see the result.
func (s *Service) Overview(ctx context.Context, rep report.Report) (overview report.Overview) {
	var ports report.Ports
	var wg sync.WaitGroup
	wg.Go(func() { overview.Inventory = s.Complete(ctx, AllHosts, rep) })
	wg.Go(func() { ports = s.listPorts(ctx, AllHosts, rep) })
	// The web UI reads this host's denials itself, and reports a failure to do so.
	wg.Go(func() { overview.Denied, _ = s.listDenied(ctx, AllHosts) })
	wg.Wait()

	overview.Ports = ports.Ports
	overview.Gaps = overview.Inventory.Gaps.Union(ports.Gaps).Union(overview.Denied.Gaps)
	return overview
}

// ask asks the hosts of a scope.
func ask[Args, Row any](
	ctx context.Context, topic *meshquery.Topic[Args, Row], scope Scope, args Args,
) ([]meshquery.Answer[Row], report.Gaps) {
	if scope == AllHosts {
		return topic.Ask(ctx, args)
	}
	return []meshquery.Answer[Row]{topic.AskSelf(ctx, args)}, topic.Withheld()
}
