package catalog

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"weft/router/payload"
)

// Traefik names default services and rules after the catalog entry: web, where its Docker provider has web-shop. This
// file translates labels so that both providers route alike. The reading host does that, so that the replicas of one
// service get the same routers while their hosts run different releases; Traefik drops a router with two definitions.

// The tags that switch Traefik on and off for an instance.
const (
	tagEnabled  = "traefik.enable=true"
	tagDisabled = "traefik.enable=false"
)

// containerKey identifies a container in the mesh.
type containerKey struct{ host, id string }

// routedContainer is a container that has published Traefik labels.
type routedContainer struct {
	containerKey
	origin payload.TagOrigin // zero if its host runs release 0.3.0
	labels labels

	dockerName     string // its name in the Docker provider; empty if unknown
	entryName      string // the catalog entry that carries its labels
	defaultService string // its default service in Traefik, which all of its replicas share
}

// readTags parses the tags that each host has published. It returns the containers that have Traefik labels, in a
// stable order, and those that are known to have none.
func readTags(tags map[string][]payload.Tags) (all []*routedContainer, unlabelled map[containerKey]bool) {
	unlabelled = map[containerKey]bool{}
	for _, host := range slices.Sorted(maps.Keys(tags)) {
		for _, t := range tags[host] {
			key := containerKey{host, t.Container}
			// Besides the labels, the list has tags that describe the container itself.
			origin, list := payload.CutOrigin(t.List)
			if len(list) == 0 {
				unlabelled[key] = true
				continue
			}

			all = append(all, &routedContainer{
				containerKey: key,
				origin:       origin,
				labels:       parseLabels(list),
				dockerName:   normalizeName(origin.Name),
				entryName:    t.Service,
			})
		}
	}
	return all, unlabelled
}

// nameServices sets the default service of each container: the Traefik service that its routers use unless the labels
// define one. Replicas must share it, and unrelated containers must not. Compose says which containers are replicas.
// Otherwise they are those with the same catalog entry and routers, and take the first of their Docker names. A Docker
// name is what Traefik's Docker provider would call the container: its own name, or SERVICE-PROJECT for Compose.
func nameServices(all []*routedContainer) {
	// A group is the containers with the same routers and catalog entry. Find the alphabetically first Docker name in
	// each, separately for Compose and other containers.
	groupOf := func(c *routedContainer) string { return strings.Join(append(c.labels.routerNames(), c.entryName), " ") }
	firstPlain, firstComposed := map[string]string{}, map[string]string{}
	for _, c := range all {
		first := firstPlain
		if c.origin.Compose {
			first = firstComposed
		}
		if c.dockerName != "" {
			g := groupOf(c)
			first[g] = min(cmp.Or(first[g], c.dockerName), c.dockerName)
		}
	}

	for _, c := range all {
		switch g, routers := groupOf(c), c.labels.routerNames(); {
		case c.origin.Compose && c.dockerName != "":
			// All replicas of a Compose service have the same Docker name.
			c.defaultService = c.dockerName
		case c.dockerName != "" || len(routers) == 0:
			// Plain containers have different names, so the group's first stands for all. A group without one uses the
			// name of its entry.
			c.defaultService = cmp.Or(firstPlain[g], normalizeName(c.entryName))
		default:
			// Its host runs a release that publishes no Docker name. Join the replicas on other hosts, or else make up
			// a name.
			c.defaultService = cmp.Or(firstPlain[g], firstComposed[g], normalizeName(c.entryName+"-"+routers[0]))
		}
	}
}

// usesName reports whether Traefik would create a service or a rule from the name of the container's entry.
func (c *routedContainer) usesName() bool {
	return c.labels.usesDefaultRule() || slices.ContainsFunc(protocols, c.labels.usesDefaultService)
}

// contestedNames returns the names that unrelated containers would give to a Traefik service or a default rule. Traefik
// would balance between such containers, as between the web of two Compose projects. Call it after nameServices.
func contestedNames(all []*routedContainer) map[string]bool {
	firstClaimant := map[string]string{}
	contested := map[string]bool{}
	for _, c := range all {
		// A container claims the names that Traefik derives from it, and those of the services that its labels define.
		var names []string
		if c.usesName() {
			names = append(names, normalizeName(c.entryName), c.defaultService)
		}
		for _, l := range c.labels {
			if l.kind == "services" {
				names = append(names, l.name)
			}
		}

		// Replicas have the same default service, so a claimant with another one is unrelated.
		for _, name := range names {
			firstClaimant[name] = cmp.Or(firstClaimant[name], c.defaultService)
			contested[name] = contested[name] || firstClaimant[name] != c.defaultService
		}
	}
	return contested
}

// definedObjects returns what the containers define in Traefik. Call it after nameServices.
func definedObjects(all []*routedContainer) map[object]bool {
	defined := map[object]bool{}
	for _, c := range all {
		for _, l := range c.labels {
			defined[l.object] = true
		}

		for _, proto := range protocols {
			if c.labels.usesDefaultService(proto) {
				defined[object{proto, "services", c.defaultService}] = true
			}
		}

		// Without HTTP routers and services in the labels, Traefik creates both, and names the service after the
		// container.
		if c.labels.usesDefaultRule() && !c.labels.hasKind("http", "routers") && !c.labels.hasKind("http", "services") {
			defined[object{"http", "services", c.dockerName}] = true
		}
	}
	return defined
}

// resolveReferences rewrites the references to other objects: NAME@docker, and the default service under the name of
// the entry, which other containers may share.
func (c *routedContainer) resolveReferences(defined map[object]bool) {
	c.labels, _ = c.labels.withoutDockerSuffix(defined)
	entryService := normalizeName(c.entryName)
	for i, l := range c.labels {
		if l.kind != "routers" || l.option != "service" {
			continue
		}

		// The entry's name means the default service only if nothing defines a service with that name.
		namesEntry := strings.TrimSuffix(l.value, "@consulcatalog") == entryService
		if namesEntry && c.labels.usesDefaultService(l.proto) && !defined[object{l.proto, "services", entryService}] {
			c.labels[i].value = c.defaultService
		}
	}
}

// tagsByEntry returns the container's Traefik labels as tags, for each catalog entry that carries them. port is that of
// its instances, and contested is the result of contestedNames.
//
// Traefik derives a default rule from the entry's name (web), but its Docker provider would use the Docker name
// (web-shop). Only Traefik knows the rule's template, so a container that uses it gets a second entry under its Docker
// name. Its first entry keeps the labels too, unless that name is contested.
func (c *routedContainer) tagsByEntry(port uint16, contested map[string]bool) map[string][]string {
	entryService := normalizeName(c.entryName)
	out := map[string][]string{c.entryName: c.withOwnService(entryService, !contested[entryService], port).asTags()}
	if !c.labels.usesDefaultRule() || c.dockerName == "" || strings.EqualFold(c.dockerName, entryService) {
		return out
	}

	// Another project uses the first name too, so only the second entry gets the labels.
	if contested[entryService] {
		clear(out)
	}

	secondLabels := c.withOwnService(c.dockerName, true, port)
	ruleless := c.labels.routersWithoutRule()
	for i, l := range secondLabels {
		// The default rule of such a router differs between the entries, and Traefik drops a router with two
		// definitions. So it gets another name here. The fifth part of its key is the option, in its original case.
		if slices.Contains(ruleless, l.object) {
			l.name += "-" + c.dockerName
			secondLabels[i] = newLabel(l.object, strings.SplitN(l.key, ".", 5)[4], l.value)
		}
	}
	out[strings.ToLower(c.dockerName)] = secondLabels.asTags()
	return out
}

// withOwnService returns the labels, extended so that routers without a service use c.defaultService. Traefik would
// otherwise create a service with the name implicit, which unrelated containers may share. If keepImplicit is set, that
// one is defined too, for configuration that refers to it.
func (c *routedContainer) withOwnService(implicit string, keepImplicit bool, port uint16) labels {
	ls := slices.Clone(c.labels)
	for _, proto := range protocols {
		if c.defaultService == implicit || !c.labels.usesDefaultService(proto) {
			continue
		}

		// A service exists in Traefik once one of its options is set.
		define := func(name string) {
			service := object{proto, "services", name}
			ls = append(ls, newLabel(service, "loadbalancer.server.port", strconv.Itoa(int(port))))
		}
		define(c.defaultService)
		if keepImplicit && !strings.EqualFold(implicit, c.defaultService) {
			define(implicit)
		}

		for _, router := range c.labels.routersOf(proto) {
			if ls.indexOf(router, "service") < 0 {
				ls = append(ls, newLabel(router, "service", c.defaultService))
			}
		}
	}
	return ls
}
