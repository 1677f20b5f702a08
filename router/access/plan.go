package access

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"weft/dns/directory"
	"weft/host"
	"weft/internal/dualstack"
	"weft/internal/prefixes"
	"weft/peer"
	"weft/router/accessrule"
	"weft/router/attach"
	"weft/router/payload"
)

// maxPermits limits the set elements of one host, which must fit into one nftables transaction.
const maxPermits = 65536

// Observed is the part of the inputs that [Guard.Observe] collects.
type Observed struct {
	Self   peer.ID
	Domain string
	Names  directory.Directory
	Roles  map[peer.ID][]payload.Role

	projectNames     map[peer.ID][]payload.NameKey
	inheritedPermits map[netip.Addr]inheritedAccess
	lastCompiled     map[netip.Addr]*compiledRules // by the last plan, to reuse if unchanged
}

// Inputs is everything that the access rules depend on.
type Inputs struct {
	Observed
	Local []attach.Workload
	// Clients lists the addresses of each WireGuard client of this host.
	Clients [][]netip.Prefix
	// Own lists the addresses from which this host may send, and Others those of each other member, by host ID. A
	// container's name admits its address only if its host may send from that.
	Own    []netip.Prefix
	Others map[string][]netip.Prefix
}

// Plan is the compiled access rules of one host.
type Plan struct{ plan *plan }

// Host returns the restrictions for the firewall.
func (p Plan) Host() host.Access { return p.plan.access }

// PublisherAddrs returns the sorted IPv4 addresses from which the published ports of all hosts connect.
func (p Plan) PublisherAddrs() (addrs []netip.Addr) {
	for _, w := range p.plan.withRole(payload.RolePublisher) {
		if w.Addr.Is4() {
			addrs = append(addrs, w.Addr)
		}
	}
	slices.SortFunc(addrs, netip.Addr.Compare)
	return addrs
}

// maxSenderPermits limits Senders, because the kernel is slow to update a large set of ranges.
const maxSenderPermits = 100

// Senders returns the sources that could reach some port at the address a of a stopped container if it ran. It returns
// none if the container's rules are malformed or admit too many. It must be called before the plan is adopted.
func (p Plan) Senders(stopped attach.Workload, a netip.Prefix) (senders []netip.Prefix) {
	subnet := a.Masked()
	if !stopped.Access.Restricted() {
		return []netip.Prefix{subnet}
	}
	rules, err := accessrule.Parse(stopped.Access.Rules, p.plan.remarks.domain)
	if err != nil {
		return nil
	}

	resolve := p.plan.newResolver(map[lookupKey][]netip.Addr{}, stopped, "")
	permits, _ := rules.Compile(resolve, a.Addr(), maxSenderPermits)
	for _, g := range permits {
		// Each permit is for one prefix, which may exceed the subnet.
		source := g.Sources()[0]
		if prefixes.Contains(source, subnet) {
			return []netip.Prefix{subnet}
		}
		if subnet.Overlaps(source) {
			senders = append(senders, source)
		}
	}
	return senders
}

// MakePlan resolves and compiles the rules of the local containers. It is a pure function.
func MakePlan(in Inputs) Plan {
	d := sourceResolver{
		names:        in.Names,
		self:         in.Self.String(),
		ownAddrs:     in.Own,
		addrsByHost:  in.Others,
		roles:        map[string][]payload.Role{},
		projectNames: map[payload.NameKey]bool{},
	}
	for id, roles := range in.Roles {
		d.roles[id.String()] = roles
	}
	for id, names := range in.projectNames {
		if _, member := d.addressesOf(id.String()); member {
			for _, name := range names {
				d.projectNames[name] = true
			}
		}
	}

	p := makePlan(in.Observed, d, in.Local)
	// WireGuard clients are in the plan only so that doctor can explain their connections.
	for _, a := range slices.Concat(in.Clients...) {
		if p.targets[a.Addr()] == nil {
			p.targets[a.Addr()] = &Target{Subnet: a.Masked(), IsClient: true} // a client has no rules
		}
	}
	return Plan{p}
}

// plan is the immutable result of one reconciliation.
type plan struct {
	sourceResolver
	targets             map[netip.Addr]*Target // the running local containers, and this host's WireGuard clients
	access              host.Access
	consultedNames      map[string]bool // the DNS names on which access depends
	hasInheritedPermits bool            // some permits come from the previous router
	remarks             *lazyRemarks
	compiled            map[netip.Addr]*compiledRules // of the targets without inherited permits
	matched             map[string]matchPeriod        // by the names in rules; set by Guard.Adopt
	absent              map[string]bool               // the names in rules that have no address; likewise
}

// Target is one address of a running local container, or of one of this host's WireGuard clients. It belongs to a plan,
// and must not be modified.
type Target struct {
	Key       string // of its attachment; empty for a client
	Subnet    netip.Prefix
	NetNS     string
	DualStack bool
	IsClient  bool // it is a WireGuard client
	attach.Access

	rules       accessrule.Rules
	resolveName accessrule.Resolver
	problem     error // why everything is denied despite the rules
}

// inheritedAccess is what the firewall allowed to one address when the router started. Other hosts' oplogs reach the
// disk with a delay, so after a crash, the firewall may be more recent than the stored names.
type inheritedAccess struct {
	key string
	attach.Access
	permits []host.AllowRule
}

// compiledRules holds the permits of one address, with the inputs that determine them.
type compiledRules struct {
	rulesText   string
	addrsByName map[string][]netip.Addr
	permits     []host.AllowRule
	withinLimit bool
}

// compilePermits compiles the target's rules for its address to. It returns last, which may be nil, if neither the
// rules nor the addresses of their names have changed.
func (t *Target) compilePermits(to netip.Addr, last *compiledRules) *compiledRules {
	c := &compiledRules{rulesText: t.Rules, addrsByName: map[string][]netip.Addr{}}
	for _, r := range t.rules {
		if _, ok := c.addrsByName[r.Name]; !ok && r.Name != "" {
			c.addrsByName[r.Name] = t.resolveName(r.Name)
		}
	}
	if last != nil && last.rulesText == c.rulesText && maps.EqualFunc(last.addrsByName, c.addrsByName, slices.Equal) {
		return last
	}

	// The limit allows for the permit of ruleSelf, which does not count.
	c.permits, c.withinLimit = t.rules.Compile(t.resolveName, to, maxPermits+1)
	return c
}

// makePlan compiles the rules of the running containers. For each address, the first case that applies decides:
//
//	the container                              the address admits
//	has no rules                               every source on its networks, even if it is audited
//	has malformed rules                        no source
//	has rules that are unknown or lost         itself
//	has inherited permits, and the same rules  itself, its rules' networks, their names on this host, and the
//	                                           addresses on other hosts that the previous router admitted
//	has rules                                  itself, and its rules' networks and names
//
// An address that needs too many permits gets none: see collectPermits.
func makePlan(observed Observed, sources sourceResolver, local []attach.Workload) *plan {
	p := &plan{
		sourceResolver: sources,
		targets:        make(map[netip.Addr]*Target, len(local)),
		consultedNames: map[string]bool{},
		compiled:       map[netip.Addr]*compiledRules{},
		remarks:        &lazyRemarks{local: local, domain: observed.Domain},
	}

	cache := map[lookupKey][]netip.Addr{}
	permits := map[netip.Addr][]host.AllowRule{}
	for _, container := range local {
		if !container.Running {
			continue
		}

		rules, problem := accessrule.Parse(container.Access.Rules, observed.Domain)
		for _, a := range container.Addrs {
			to := a.Addr()
			t := p.addTarget(container, a)
			t.resolveName, t.problem = p.newResolver(cache, container, ""), problem
			if !t.Restricted() || problem != nil {
				continue
			}

			// A container may always connect to itself. That passes the firewall only through its own virtual IP, when
			// the connection leaves the container and returns.
			t.rules = append(slices.Clip(rules), accessrule.Rule{Text: ruleSelf, Net: netip.PrefixFrom(to, 32)})
			permits[to] = p.compileTarget(to, observed, p.newResolver(cache, container, p.self))
		}
	}

	slices.SortFunc(p.access.Guarded, netip.Addr.Compare)
	p.access.Guarded = slices.Compact(p.access.Guarded)
	slices.SortFunc(p.access.Audited, netip.Addr.Compare)
	p.collectPermits(permits)
	return p
}

// addTarget adds one address of a container to the plan. A guarded address is closed until it gets permits.
func (p *plan) addTarget(container attach.Workload, a netip.Prefix) *Target {
	to := a.Addr()
	isTwin := func(twin netip.Prefix) bool { return dualstack.RangeOf(twin.Addr()).Addr(to) == twin.Addr() }
	t := &Target{
		Key:       container.Key,
		Subnet:    a.Masked(),
		NetNS:     container.NetNS,
		DualStack: slices.ContainsFunc(container.IPv6, isTwin),
		Access:    container.Access,
	}

	p.targets[to] = t
	if t.Audit {
		p.access.Audited = append(p.access.Audited, to)
	}
	if t.Restricted() {
		p.access.Guarded = append(p.access.Guarded, to)
	}
	return t
}

// compileTarget returns the permits for the target at an address. onThisHost resolves names only to local workloads.
func (p *plan) compileTarget(to netip.Addr, observed Observed, onThisHost accessrule.Resolver) []host.AllowRule {
	t := p.targets[to]
	inherited, found := observed.inheritedPermits[to]
	unchanged := inherited.key == t.Key && inherited.Access == t.Access

	var c *compiledRules
	// Without rules, as when they were lost, no name could justify a permit.
	if found && unchanged && t.Rules != "" {
		// Only this host's names are certain to be current, so the inherited permits replace the others.
		t.rules = append(t.rules, p.remoteRules(p.self, inherited.permits)...)
		t.resolveName = onThisHost
		c = t.compilePermits(to, nil)
		p.hasInheritedPermits = true
	} else {
		c = t.compilePermits(to, observed.lastCompiled[to])
		p.compiled[to] = c
	}

	if !c.withinLimit {
		t.problem = errTooMany
	}
	return c.permits
}

// Texts of the rules that are not written by the user.
const (
	ruleSelf = "(itself)"
	ruleKept = "(kept from before the router's restart)"
)

var errTooMany = fmt.Errorf("the rules on this host allow more than %d combinations of source and port", maxPermits)

// collectPermits adds each address's permits to the firewall's configuration. If there are too many, the addresses that
// need the most get none, so that one container cannot close all others.
func (p *plan) collectPermits(permits map[netip.Addr][]host.AllowRule) {
	bySize := slices.Clone(p.access.Guarded)
	slices.SortStableFunc(bySize, func(a, b netip.Addr) int { return cmp.Compare(len(permits[a]), len(permits[b])) })

	used := 0
	for _, to := range bySize {
		needed := max(0, len(permits[to])-1) // ruleSelf does not count
		if used+needed > maxPermits {
			p.targets[to].problem = errTooMany
			continue
		}
		used += needed
		p.access.Rules = append(p.access.Rules, permits[to]...)
	}
}

// lookupKey is a name in a rule, with everything else that its addresses depend on.
type lookupKey struct{ name, subnets, host, project string }

// newResolver returns the resolver for the names in a container's rules. Unless host is empty, it finds only the
// workloads on that host.
//
// While the plan is being made, the resolver caches each name and records it in consultedNames. Doctor later calls it
// concurrently, which is safe only because all names of the rules are cached by then.
func (p *plan) newResolver(
	cache map[lookupKey][]netip.Addr, container attach.Workload, host string,
) accessrule.Resolver {
	return func(name string) []netip.Addr {
		key := lookupKey{name: name, host: host, project: container.Access.Compose.Project}
		// A name without a trailing dot may be NAME.NETWORK, whose meaning depends on the container's subnets.
		if !strings.HasSuffix(name, ".") {
			key.subnets = fmt.Sprint(subnetsOf(container), container.Access.Literal)
		}
		addrs, ok := cache[key]
		if ok {
			return addrs
		}

		m := p.matchFor(container, name)
		for _, w := range m.Workloads() {
			if host == "" || w.Host == host {
				addrs = append(addrs, w.Addr)
			}
		}
		for _, c := range m.Consulted {
			p.consultedNames[c] = true
		}
		cache[key] = addrs
		return addrs
	}
}

// matchFor returns what a name means in the rules of a container.
func (p *plan) matchFor(l attach.Workload, name string) directory.Match {
	// In rules that release 0.3.0 has stored, a name with a dot never means NAME.NETWORK.
	if l.Access.Literal && name != accessrule.Published && !strings.HasSuffix(name, ".") {
		name += "." + p.names.Table.Domain()
	}
	return p.withoutOtherProjects(p.matchSource(name, subnetsOf(l)), l.Access.Compose.Project)
}

func subnetsOf(l attach.Workload) (subnets []netip.Prefix) {
	for _, a := range l.Addrs {
		subnets = append(subnets, a.Masked())
	}
	return subnets
}

// remoteRules converts inherited permits for single addresses on other hosts to rules. Permits for whole networks need
// no conversion, because they follow from the container's own rules.
func (p *plan) remoteRules(self string, permits []host.AllowRule) (rules accessrule.Rules) {
	for _, g := range permits {
		if g.FirstSource == g.LastSource && !p.hostOwns(self, g.FirstSource.Addr()) {
			rules = append(rules, accessrule.Rule{
				Text:  ruleKept,
				Net:   netip.PrefixFrom(g.FirstSource.Addr(), 32),
				Proto: g.Proto,
				First: g.FirstPort,
				Last:  g.LastPort,
			})
		}
	}
	return rules
}
