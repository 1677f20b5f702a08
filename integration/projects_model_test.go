package integration

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"weft/internal/netlab"
)

// This file is the model of TestProjects: who resolves and reaches whom, given what Docker runs. It knows nothing of
// weft's own state.

// projects are the Compose projects. Each has the services web and db, on the network PROJECT_default. shop
// also runs the service store, which has state.
var projects = []string{"shop", "blog"}

func networkOf(project string) string { return project + "_default" }

// replica is a running container. Its HTTP server answers with id.
type replica struct {
	id, name         string
	host             *netlab.Host
	netns, netnsID   string
	project, service string // empty if Compose has not started it
	oneOff           bool
	slot             string                // what it shares with its successor; starts with its host's name
	allow            string                // the source in its label weft.allow
	addrs, ipv6      map[string]netip.Addr // by network
	aliases          map[string][]string   // by network; Compose gives the service's name and the container's first one
}

func (r *replica) String() string { return r.name + " on " + r.host.Name() }

func (r *replica) addr(network string, ipv6 bool) netip.Addr {
	if ipv6 {
		return r.ipv6[network]
	}
	return r.addrs[network]
}

// hasName reports whether the container has a name on a network.
func (r *replica) hasName(name, network string) bool {
	if _, on := r.addrs[network]; !on {
		return false
	}
	if name == r.name || slices.Contains(r.aliases[network], name) {
		return true
	}
	return name == "web" && r.service == "web" && !r.oneOff // by its label weft.balance
}

// world is the state between two operations.
type world struct {
	replicas []*replica
	dormant  []*replica        // the containers of a dead host
	allow    map[string]string // the source that `weft attach --allow SOURCE:80` has set, by replica.slot
	away     *netlab.Host      // dead or partitioned; nil if there is none
	home     *netlab.Host      // of the service store
}

func (w world) clone() world {
	w.replicas, w.allow = slices.Clone(w.replicas), maps.Clone(w.allow)
	return w
}

func (w world) connected(a, b *netlab.Host) bool { return a == b || (a != w.away && b != w.away) }

// named returns the containers that have a name on a network, as far as a host can reach them.
func (w world) named(from *netlab.Host, name, network string) (found []*replica) {
	for _, r := range w.replicas {
		// Only the home ever goes away, and it cannot hear of the failover.
		superseded := r.service == "store" && r.host != w.home && r.host != w.away
		if r.hasName(name, network) && w.connected(from, r.host) && !superseded {
			found = append(found, r)
		}
	}
	return found
}

// isWithheld reports whether a short name omits a container on a network, because that belongs to another project, and
// the network of the client's own project has the name. A container that has joined that network is not omitted.
func (w world) isWithheld(from, r *replica, name, network string) bool {
	own := networkOf(from.project)
	if _, onOwn := from.addrs[own]; !onOwn || network == own || r.project == "" || r.project == from.project {
		return false
	}
	hasNameOnOwn := func(r *replica) bool { return r.hasName(name, own) }
	return !hasNameOnOwn(r) && slices.ContainsFunc(slices.Concat(w.replicas, w.dormant), hasNameOnOwn)
}

// resolve returns the addresses that NAME or NAME.NETWORK stands for in a container, sorted. Each container has one, on
// the first network in Docker's order, which is by name here.
func (w world) resolve(from *replica, query string, ipv6 bool) (addrs []string) {
	name, only, _ := strings.Cut(strings.TrimPrefix(query, "tasks."), ".")
	seen := map[*replica]bool{}
	for _, network := range slices.Sorted(maps.Keys(from.addrs)) {
		counts := only == network || (only == "" && w.counts(from, name, network))
		for _, r := range w.named(from.host, name, network) {
			withheld := only == "" && w.isWithheld(from, r, name, network)
			if counts && !withheld && !seen[r] {
				seen[r] = true
				addrs = append(addrs, r.addr(network, ipv6).String())
			}
		}
	}
	slices.Sort(addrs)
	return addrs
}

// counts reports whether a container's short name is resolved on a network, because it fits no other one better.
func (w world) counts(from *replica, name, network string) bool {
	for other := range from.addrs {
		if w.fit(from, name, other) > w.fit(from, name, network) {
			return false
		}
	}
	return true
}

// fit is 2 if a name means only other containers of a container's project on a network. It is 1 if the name includes
// them, or the network is the project's. If no container of the project has the name, those on its network stand in.
func (w world) fit(from *replica, name, network string) int {
	others := func(network string) []*replica {
		return slices.DeleteFunc(w.named(from.host, name, network), func(r *replica) bool {
			return r.id == from.id || w.isWithheld(from, r, name, network)
		})
	}
	isMember := func(r *replica) bool { return r.project != "" && r.project == from.project }
	isStranger := func(r *replica) bool { return !isMember(r) }

	home := networkOf(from.project)
	anyMember := false
	for on := range from.addrs {
		anyMember = anyMember || slices.ContainsFunc(others(on), isMember)
	}
	_, atHome := from.addrs[home]
	standsIn := func(r *replica) bool { return atHome && !anyMember && r.hasName(name, home) }

	switch found := others(network); {
	case len(found) == 0:
		return 0
	case !slices.ContainsFunc(found, isStranger):
		return 2
	case network == home || slices.ContainsFunc(found, isMember) || slices.ContainsFunc(found, standsIn):
		return 1
	}
	return 0
}

// rule returns the source that a container admits, as NAME.NETWORK, or "" if it admits all.
func (w world) rule(r *replica) string {
	if source, ok := w.allow[r.slot]; ok {
		return source
	}
	return r.allow
}

// permits reports whether isolation and access rules let a container connect to another's address on a network.
func (w world) permits(from, to *replica, network string) bool {
	_, shared := from.addrs[network]
	if rule := w.rule(to); shared && rule != "" {
		name, on, _ := strings.Cut(rule, ".")
		return on == network && (from.hasName(name, network) || (from.oneOff && from.service == name))
	}
	return shared
}

// attemptPath is a connection from a container to one address of another.
type attemptPath struct {
	from, to *replica
	network  string
}

func (p attemptPath) String() string { return fmt.Sprintf("%v to %v in %s", p.from, p.to, p.network) }

func (w world) paths() (all []attemptPath) {
	for _, from := range w.replicas {
		for _, to := range w.replicas {
			for network := range to.addrs {
				if from != to {
					all = append(all, attemptPath{from, to, network})
				}
			}
		}
	}
	return all
}

// byID returns a running container, or nil.
func (w world) byID(id string) *replica {
	if i := slices.IndexFunc(w.replicas, func(r *replica) bool { return r.id == id }); i >= 0 {
		return w.replicas[i]
	}
	return nil
}
