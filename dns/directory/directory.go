// Package directory answers which workloads a name means on a network, and which of them are ready.
//
// A service is a name on a network: web on shop and web on blog are unrelated. Virtual IPs, access rules, the catalog,
// published ports and the CLI all get their workloads here, so they cannot disagree. The DNS server reads the same
// table in wire format, and a property test checks that it gives the same answers.
//
// The package is pure. A [Directory] is an immutable snapshot, and safe for concurrent use.
package directory

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"weft/dns"
)

// Directory is a snapshot of the mesh's names and networks.
type Directory struct {
	Table    *dns.Table
	Networks Networks
	// Counts selects the workloads to consider, for example those of hosts that are still members. A CNAME record is
	// passed as a Workload with only Host set. Nil selects all.
	Counts func(Workload) bool
}

// Match is what a name means.
type Match struct {
	// Services has one element for each network on which the name has workloads, sorted by subnet. Addresses that
	// belong to no network, such as static records, come first.
	Services []Service
	// Qualified is set if the name was read as NAME.NETWORK.
	Qualified bool
	// Consulted lists the fully qualified names whose records decide the match: see [dns.Table.SameAt].
	Consulted []string
	// Unfollowed is the CNAME record at which [Directory.Sources] has stopped although DNS follows it, if any.
	Unfollowed dns.Record
}

// On returns the match without the services that are in none of some subnets. Static records stay.
func (m Match) On(subnets []netip.Prefix) Match {
	m.Services = slices.DeleteFunc(slices.Clone(m.Services), func(s Service) bool {
		return s.Subnet.IsValid() && !slices.Contains(subnets, s.Subnet)
	})
	return m
}

// Workloads returns the workloads of all services.
func (m Match) Workloads() (all []Workload) {
	for _, s := range m.Services {
		all = append(all, s.Workloads...)
	}
	return all
}

// Ready returns the addresses of the ready workloads of all services.
func (m Match) Ready() (addrs []netip.Addr) {
	for _, s := range m.Services {
		for _, w := range s.Ready() {
			addrs = append(addrs, w.Addr)
		}
	}
	return addrs
}

// Ambiguous returns the match's services as NAME.NETWORK if they are unrelated, and nil otherwise. Services are related
// if one network has all of their containers, as when the same replicas are on several networks.
func (m Match) Ambiguous() (services []string) {
	all := map[containerKey]bool{}
	mostOnOneNetwork := 0
	for _, s := range m.Services {
		// Addresses that belong to no network, such as static records, cause no ambiguity.
		if !s.Subnet.IsValid() {
			continue
		}

		onThisNetwork := map[containerKey]bool{}
		for _, w := range s.Workloads {
			onThisNetwork[containerKey{w.Host, w.ID}], all[containerKey{w.Host, w.ID}] = true, true
		}
		services, mostOnOneNetwork = append(services, s.String()), max(mostOnOneNetwork, len(onThisNetwork))
	}

	// If the largest service has as many containers as all services together, it has all of them.
	if mostOnOneNetwork == len(all) {
		return nil
	}
	return services
}

// Find returns the services that a connection to a name can reach. It follows CNAME records, wildcards and tasks.NAME.
//
// A name that ends in the mesh domain or in a dot is literal. Any other is literal if something has that name, and is
// NAME.NETWORK otherwise. A literal container name takes precedence only in the subnets from, as for a DNS client
// there, or anywhere if from is empty.
func (d Directory) Find(name string, from ...netip.Prefix) Match {
	return (&search{Directory: d}).find(name, from)
}

// Sources is [Directory.Find] for the origin of a connection. It includes one-off containers, which act as their
// service, and ignores wildcards, which would let one container act under any name.
//
// It does not follow a CNAME record into the domain's mirror either. Releases up to 0.13.0 stored such records, and
// access rules did not follow them, so an upgrade would admit new sources. New records have their target in the
// domain itself.
func (d Directory) Sources(name string, from ...netip.Prefix) Match {
	return (&search{Directory: d, forSources: true}).find(name, from)
}

// Qualify returns the fully qualified form of a mesh name, which may omit the domain or use its mirror.
func Qualify(name, domain string) (string, error) {
	domain = strings.TrimSuffix(domain, ".")
	if !IsLiteral(name, domain) {
		return dns.ParseName(name+"."+domain, domain)
	}

	name = strings.TrimSuffix(strings.ToLower(name), ".") + "."
	if mirror := dns.SecondDomain(domain); mirror != "" {
		if short, ok := strings.CutSuffix(name, "."+mirror); ok {
			name = short + "." + domain
		}
	}
	return dns.ParseName(name, domain)
}

// IsLiteral reports whether a name cannot be NAME.NETWORK.
func IsLiteral(name, domain string) bool {
	full, mirror := strings.ToLower(name)+".", dns.SecondDomain(domain)
	inMirror := mirror != "" && strings.HasSuffix(full, "."+mirror)
	return !strings.Contains(name, ".") || strings.HasSuffix(name, ".") ||
		strings.HasSuffix(full, "."+strings.TrimSuffix(domain, ".")+".") ||
		inMirror
}

// search is one call of Find or Sources.
type search struct {
	Directory
	forSources   bool // include one-off containers
	useWildcards bool
	consulted    []string
	unfollowed   dns.Record
}

// find resolves a name for clients in the subnets from. As in DNS, a literal name that they can see comes first, then
// NAME.NETWORK, and a wildcard last. A literal name on other networks counts if there is no such NAME.NETWORK.
func (s *search) find(name string, from []netip.Prefix) Match {
	domain := s.Table.Domain()
	fqdn, err := Qualify(name, domain)
	if err != nil {
		return Match{}
	}

	literal := s.servicesOf(fqdn)
	visible := func(v Service) bool { return len(from) == 0 || !v.Subnet.IsValid() || slices.Contains(from, v.Subnet) }
	if !IsLiteral(name, domain) && !slices.ContainsFunc(literal, visible) {
		if found := s.findOnNetwork(strings.ToLower(name)); len(found) > 0 {
			return Match{Services: found, Qualified: true, Consulted: s.consulted}
		}
	}

	// A wildcard must not make a container the source for other names.
	if len(literal) == 0 && !s.forSources {
		s.useWildcards = true
		literal = s.servicesOf(fqdn)
	}
	return Match{Services: literal, Consulted: s.consulted, Unfollowed: s.unfollowed}
}

// findOnNetwork reads a name as NAME.NETWORK. Both parts may contain dots, and shorter network names come first.
func (s *search) findOnNetwork(name string) []Service {
	for dot := strings.LastIndexByte(name, '.'); dot > 0; dot = strings.LastIndexByte(name[:dot], '.') {
		// Each round splits the name at an earlier dot. What follows the dot must be the name of a network.
		subnets := s.Networks.Subnets(name[dot+1:])
		if len(subnets) == 0 {
			continue
		}

		elsewhere := func(v Service) bool { return !slices.Contains(subnets, v.Subnet) }
		if found := slices.DeleteFunc(s.servicesOf(name[:dot]+"."+s.Table.Domain()), elsewhere); len(found) > 0 {
			return found
		}
	}
	return nil
}

// maxAliases limits the CNAME records that are followed for one name.
const maxAliases = 8

// servicesOf returns the services of a fully qualified name, one for each network, without reading it as NAME.NETWORK.
// It follows CNAME records until it reaches a name that has addresses.
func (s *search) servicesOf(fqdn string) []Service {
	suffix := "." + s.Table.Domain()
	name := strings.TrimSuffix(fqdn, suffix)

	// canonical is the name at the end of the chain, while the services keep the name that was asked for.
	var entries []Entry
	var canonical string
	for hops := 0; len(entries) == 0 && fqdn != "" && hops < maxAliases; hops++ {
		var aliases []dns.Record
		for _, r := range s.readRecords(fqdn) {
			// The workload is the record's owner, such as a container. The empty cases skip a record: s.Counts lets the
			// caller leave workloads out, such as those of hosts that are no longer members.
			w := s.workloadOf(r)
			switch {
			case r.Host == "": // the DNS server's own record
			case s.Counts != nil && !s.Counts(w):
			case r.Addr.IsValid():
				entries = append(entries, Entry{name, w})
				canonical = cmp.Or(canonical, strings.TrimSuffix(r.Name, suffix))
			case r.Type() == "CNAME":
				aliases = append(aliases, r)
			}
		}

		// As in DNS, addresses take precedence over a served alias only while one of their hosts is reachable.
		alias, served := s.chooseAlias(aliases)
		isReachable := func(e Entry) bool { return e.State != Unreachable }
		if served && !slices.ContainsFunc(entries, isReachable) {
			entries, canonical = nil, ""
		}
		fqdn = s.followAlias(alias)
	}

	services := s.Networks.groupIntoServices(entries)
	for i := range services {
		services[i].Canonical = canonical
	}
	return services
}

// chooseAlias returns the one of a name's CNAME records to follow, and whether it was chosen because DNS serves it.
// Sources always follows the first, because an outage must not change whom an access rule admits.
func (s *search) chooseAlias(aliases []dns.Record) (alias dns.Record, served bool) {
	if len(aliases) == 0 {
		return dns.Record{}, false
	}
	if s.forSources {
		return aliases[0], false
	}

	// DNS takes the first record of a host whose router runs, or else the first of a reachable host.
	for _, state := range []State{Healthy, Unknown} {
		for _, r := range aliases {
			if s.workloadOf(r).State == state {
				return r, true
			}
		}
	}

	// DNS serves none of them, but a published port keeps its backend while the alias's host is off.
	return aliases[0], false
}

// followAlias returns the mesh name at which the search continues after a CNAME record, or "" if it ends there.
func (s *search) followAlias(alias dns.Record) string {
	if alias.Target == "" {
		return ""
	}

	target, err := Qualify(alias.Target, s.Table.Domain())
	if err != nil {
		return "" // The target is outside the mesh.
	}

	// Qualify has changed a target in the domain's mirror, which [Directory.Sources] does not follow.
	if s.forSources && target != alias.Target {
		s.unfollowed = alias
		return ""
	}
	return target
}

// readRecords returns the records that stand for a fully qualified name, including those of unreachable hosts. It adds
// each name that it reads to s.consulted.
func (s *search) readRecords(fqdn string) []dns.Record {
	read := func(name string) []dns.Record {
		s.consulted = append(s.consulted, name)
		return s.Table.AllRecords(name)
	}

	records := read(fqdn)
	// Unless tasks.NAME has records of its own, it stands for the replicas of a load-balanced NAME.
	if service, ok := strings.CutPrefix(fqdn, "tasks."); ok && len(records) == 0 {
		if replicas := read(service); slices.ContainsFunc(replicas, isBalanceMark) {
			return replicas
		}
	}

	if s.useWildcards && len(records) == 0 {
		if wildcard := s.Table.Wildcard(fqdn); wildcard != "" {
			return read(wildcard)
		}
	}

	// A container from `docker compose run` has a separate name, by which it connects as its service.
	if s.forSources {
		if oneOff := dns.OneOffName(fqdn, s.Table.Domain()); oneOff != "" {
			records = append(records, read(oneOff)...)
		}
	}
	return records
}

func isBalanceMark(r dns.Record) bool { return r.Text == dns.BalanceMark && r.ContainerID != "" }

// workloadOf describes the owner of a record.
func (d Directory) workloadOf(r dns.Record) Workload {
	host := d.Table.Host(r.Host)
	w := Workload{Host: r.Host, ID: r.ContainerID, Addr: r.Addr, State: StateOf(r.Down, host), Rank: host.Rank}
	switch defaultSubnet := d.Table.Subnet(); {
	case r.ContainerID == "" || !r.Addr.IsValid():
	case r.PrefixLen != 0:
		w.Subnet = netip.PrefixFrom(r.Addr, int(r.PrefixLen)).Masked()
	case defaultSubnet.Contains(r.Addr):
		w.Subnet = defaultSubnet
	}
	return w
}

// Balanced returns the services of a fully qualified name that ask for a virtual IP: those in which a workload has the
// mark [dns.BalanceMark].
func (d Directory) Balanced(fqdn string) []Service {
	marked := map[containerKey]bool{}
	for _, r := range d.Table.AllRecords(fqdn) {
		if isBalanceMark(r) {
			marked[containerKey{r.Host, r.ContainerID}] = true
		}
	}
	if len(marked) == 0 {
		return nil
	}

	// A virtual IP needs an IPv4 subnet with room for clients, in which at least one replica has the mark.
	return slices.DeleteFunc((&search{Directory: d}).servicesOf(fqdn), func(s Service) bool {
		asks := func(w Workload) bool { return marked[containerKey{w.Host, w.ID}] }
		return !s.Subnet.Addr().Is4() || s.Subnet.IsSingleIP() || !slices.ContainsFunc(s.Workloads, asks)
	})
}
