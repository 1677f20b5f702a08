package catalog

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"weft/api/report"
	"weft/dns/directory"
	"weft/internal/prefixes"
)

// Consul's health states.
const (
	passing  = "passing"
	warning  = "warning"
	critical = "critical"
	anyState = "any"
)

// view is the catalog for the clients with one Client.viewKey. It is immutable.
type view struct {
	subnets   []netip.Prefix
	directory directory.Directory // as of the same index
	// instancesByName has an element for each network of a replica, by every name. The preferred network comes first.
	instancesByName map[string][]instance
	listedTags      map[string][]string // the tags of the main services, and of those with Traefik labels
	withholdsLabels bool                // some container has Traefik labels that these clients may not read
}

// instance is a replica of one service, on one network.
type instance struct {
	report.Replica
	serviceName string
	network     string
	subnet      netip.Prefix
	tags        []string
	status      string
}

func (i instance) key() containerKey { return containerKey{i.Host, i.ID()} }

// newView builds the catalog that a client sees: the instances of each name, with tags and health.
func newView(s State, client Client) *view {
	v := &view{subnets: client.Subnets, instancesByName: map[string][]instance{}, listedTags: map[string][]string{}}
	visible := visibleServices(s, client.Subnets)
	// A container has several names, but only the main services are listed. The other names can still be queried. The
	// tags of the listed ones are filled in at the end.
	isWildcard := func(s report.Service) bool { return strings.HasPrefix(s.Name, wildcardMark) }
	for _, service := range report.MainServices(slices.DeleteFunc(slices.Clone(visible), isWildcard)) {
		v.listedTags[service.Name] = nil
	}

	labelled, unlabelled := readTags(s.Tags)
	byContainer := map[containerKey][]instance{}
	for _, service := range visible {
		for _, r := range service.Replicas {
			inst := instance{Replica: r, serviceName: service.Name, network: service.Network, subnet: service.Subnet}
			// Names arrive before tags, and some hosts publish no tags. Until its host says otherwise, a container may
			// have labels that protect it, such as a password, so Traefik must not route to it by default.
			inst.tags = sortedSet(r.Text)
			if r.Container != "" && !unlabelled[inst.key()] {
				inst.disableTraefik()
			}

			v.instancesByName[inst.serviceName] = append(v.instancesByName[inst.serviceName], inst)
			byContainer[inst.key()] = append(byContainer[inst.key()], inst)
		}
	}
	v.addLabels(labelled, byContainer, client.ReadsLabels)

	for name, instances := range v.instancesByName {
		setStatus(instances)
		if _, listed := v.listedTags[name]; listed {
			v.listedTags[name] = unifyTags(instances)
		}
	}
	return v
}

func (i *instance) disableTraefik() {
	switches := func(tag string) bool { return strings.HasPrefix(strings.ToLower(tag), "traefik.enable=") }
	i.tags = sortedSet(slices.DeleteFunc(slices.Clone(i.tags), switches), []string{tagDisabled})
}

// addLabels tags the instances of the visible containers with their Traefik labels, and lists the catalog entries that
// carry them. all has the labelled containers of the whole mesh, and byContainer the instances in this view. Unless
// the clients may read labels, the same entries are listed, but disabled: a route must never lack its middlewares.
func (v *view) addLabels(all []*routedContainer, byContainer map[containerKey][]instance, readsLabels bool) {
	// Containers that these clients cannot see must not affect the names of the others.
	instancesOf := map[*routedContainer][]instance{}
	all = slices.DeleteFunc(all, func(c *routedContainer) bool {
		instancesOf[c] = c.visibleInstances(byContainer)
		return len(instancesOf[c]) == 0
	})

	for _, c := range all {
		hasName := func(i instance) bool { return i.serviceName == c.entryName }
		// The labels go on the catalog entry entryName, normally a DNS name that the replicas share. Use the Docker
		// name if the container lacks that name in this view: it is a sidecar in another container's network namespace,
		// or its alias is on another network.
		if !slices.ContainsFunc(byContainer[c.containerKey], hasName) {
			c.entryName = cmp.Or(strings.ToLower(c.dockerName), c.entryName)
		}
	}

	// These three depend on all containers together, so they precede the translation of each one's labels.
	nameServices(all)
	defined := definedObjects(all)
	contested := contestedNames(all)

	for _, c := range all {
		c.resolveReferences(defined)
		for name, tags := range c.tagsByEntry(instancesOf[c][0].mainPort(), contested) {
			// List the entry, whose tags newView fills in later. Replace the container's instances there with ones
			// whose tags are their TXT records and the labels.
			v.listedTags[name] = nil
			v.instancesByName[name] = slices.DeleteFunc(v.instancesByName[name], func(i instance) bool {
				return i.key() == c.containerKey
			})
			for _, i := range instancesOf[c] {
				i.serviceName, i.tags = name, sortedSet(i.Text, tags)
				if !readsLabels {
					i.tags, v.withholdsLabels = i.Text, true
					i.disableTraefik()
				}
				v.instancesByName[name] = append(v.instancesByName[name], i)
			}
		}
	}
}

// visibleInstances returns an instance for each of the container's addresses in a view, with the network of the label
// traefik.docker.network first. A sidecar, which shares another container's network namespace, gets that container's
// addresses.
func (c *routedContainer) visibleInstances(byContainer map[containerKey][]instance) (out []instance) {
	for _, i := range byContainer[containerKey{c.host, cmp.Or(c.origin.Owner, c.id)}] {
		// byContainer has an address once for each of its names.
		if slices.ContainsFunc(out, func(o instance) bool { return o.Address == i.Address }) {
			continue
		}

		// A sidecar has its own ports and health. It is published only while it is healthy, so the other container's
		// health does not apply.
		if c.origin.Owner != "" {
			i.Container, i.Text, i.Ports = c.id, nil, []report.Port{{Number: c.origin.Port}}
			if i.State == report.ReplicaUnhealthy {
				i.State = report.ReplicaHealthy
			}
		}

		if i.network != "" && i.network == c.labels.dockerNetwork() {
			out = slices.Insert(out, 0, i)
		} else {
			out = append(out, i)
		}
	}
	return out
}

// unifyTags returns the tags of a service. If some instances enable Traefik, it disables the others, which Traefik
// would otherwise mix with them. The service is then not tagged as disabled, or Traefik would skip all of it.
func unifyTags(instances []instance) []string {
	enables := func(i instance) bool { return slices.Contains(i.tags, tagEnabled) }
	anyEnabled := slices.ContainsFunc(instances, enables)

	var tags [][]string
	for n, i := range instances {
		if anyEnabled && !enables(i) {
			instances[n].disableTraefik()
		}
		tags = append(tags, i.tags)
	}
	return slices.DeleteFunc(sortedSet(tags...), func(tag string) bool { return anyEnabled && tag == tagDisabled })
}

// sortedSet returns the union of lists. It is never nil, so that it is encoded as an array.
func sortedSet(lists ...[]string) []string {
	all := append([]string{}, slices.Concat(lists...)...)
	slices.Sort(all)
	return slices.Compact(all)
}

// visibleServices returns the services in these subnets. An address without a known subnet, such as a static
// record's, is visible if it is in one of them or outside the mesh's range.
func visibleServices(s State, subnets []netip.Prefix) (out []report.Service) {
	for _, service := range s.Services {
		if !service.Subnet.IsValid() {
			service.Replicas = slices.DeleteFunc(slices.Clone(service.Replicas), func(r report.Replica) bool {
				return s.Range.Contains(r.Address) && !prefixes.AnyContains(subnets, r.Address)
			})
		} else if !slices.Contains(subnets, service.Subnet) {
			continue
		}
		if len(service.Replicas) > 0 {
			out = append(out, service)
		}
	}
	return out
}

// setStatus maps the states of a name's instances to Consul's. As in DNS, a replica whose router is down remains in use
// only while no other on its network is healthy.
func setStatus(instances []instance) {
	healthy := map[netip.Prefix]bool{}
	for _, i := range instances {
		healthy[i.subnet] = healthy[i.subnet] || i.State == report.ReplicaHealthy
	}

	for n, i := range instances {
		switch {
		case i.State == report.ReplicaHealthy:
			instances[n].status = passing
		case i.State == report.ReplicaUnknown && !healthy[i.subnet]:
			instances[n].status = warning
		default:
			instances[n].status = critical
		}
	}
}

// firstPerReplica returns the first instance of each replica.
func firstPerReplica(instances []instance) (out []instance) {
	seen := map[containerKey]bool{}
	for _, i := range instances {
		if !seen[i.key()] {
			seen[i.key()], out = true, append(out, i)
		}
	}
	return out
}

// instancesNamed returns the instances of a catalog entry, or of what the directory takes the name for: NAME.NETWORK,
// the target of a CNAME record, a wildcard or tasks.NAME.
func (v *view) instancesNamed(name string) []instance {
	instances := v.instancesByName[strings.ToLower(name)]
	if len(instances) > 0 {
		return firstPerReplica(instances)
	}

	for _, s := range v.directory.Find(name, v.subnets...).Services {
		for _, i := range v.instancesByName[serviceName(s.Canonical)] {
			if i.subnet == s.Subnet {
				i.serviceName = s.Name
				instances = append(instances, i)
			}
		}
	}
	return firstPerReplica(instances)
}

// findInstances returns the instances of a service that have all tags of a query, and are passing if it demands that.
func (v *view) findInstances(name string, q query) []instance {
	found := slices.DeleteFunc(v.instancesNamed(name), func(i instance) bool {
		return slices.ContainsFunc(q.tags, func(tag string) bool {
			return !slices.ContainsFunc(i.tags, func(has string) bool { return strings.EqualFold(has, tag) })
		})
	})

	// consul-template reads web.shop as the service shop with the tag web.
	if len(found) == 0 && len(q.tags) == 1 {
		found = v.instancesNamed(q.tags[0] + "." + name)
	}
	return slices.DeleteFunc(found, func(i instance) bool { return q.onlyPassing && i.status != passing })
}

// checksInState returns the checks of the listed services that are in a state.
func (v *view) checksInState(state string) []check {
	out := []check{}
	for _, name := range slices.Sorted(maps.Keys(v.listedTags)) {
		for _, i := range firstPerReplica(v.instancesByName[name]) {
			if state == anyState || state == i.status {
				out = append(out, i.healthCheck())
			}
		}
	}
	return out
}

// mainPort returns the one port that a Consul service has: the one named http, or else the lowest named TCP port, or
// else the lowest exposed one. It returns 0 if there is none.
func (i instance) mainPort() uint16 {
	// A port's rank is the position of the first condition that it meets.
	rank := func(p report.Port) int {
		return slices.Index([]bool{p.Name == "http" && p.Proto == "tcp", p.Proto == "tcp", p.Name == "", true}, true)
	}

	if len(i.Ports) == 0 {
		return 0
	}
	return slices.MinFunc(i.Ports, func(a, b report.Port) int { return cmp.Compare(rank(a), rank(b)) }).Number
}
