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

// readTags returns the containers that have published labels, in a stable order, and those that are known to have none.
func readTags(tags map[string][]payload.Tags) (all []*routedContainer, unlabelled map[containerKey]bool) {
	unlabelled = map[containerKey]bool{}
	for _, host := range slices.Sorted(maps.Keys(tags)) {
		for _, t := range tags[host] {
			key := containerKey{host, t.Container}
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

// nameServices sets the default service of each container. Compose says which containers are replicas. Otherwise they
// are those with the same entry and routers, and take the first of their names.
func nameServices(all []*routedContainer) {
	group := func(c *routedContainer) string { return strings.Join(append(c.labels.routerNames(), c.entryName), " ") }
	plain, composed := map[string]string{}, map[string]string{}
	for _, c := range all {
		first := plain
		if c.origin.Compose {
			first = composed
		}
		if c.dockerName != "" {
			g := group(c)
			first[g] = min(cmp.Or(first[g], c.dockerName), c.dockerName)
		}
	}

	for _, c := range all {
		switch g, routers := group(c), c.labels.routerNames(); {
		case c.origin.Compose && c.dockerName != "":
			c.defaultService = c.dockerName
		case c.dockerName != "" || len(routers) == 0:
			c.defaultService = cmp.Or(plain[g], normalizeName(c.entryName))
		default:
			c.defaultService = cmp.Or(plain[g], composed[g], normalizeName(c.entryName+"-"+routers[0]))
		}
	}
}

// usesName reports whether Traefik would create a service or a rule from the name of the container's entry.
func (c *routedContainer) usesName() bool {
	return c.labels.usesDefaultRule() || slices.ContainsFunc(protocols, c.labels.usesDefaultService)
}

// contestedNames returns the names that unrelated containers would give to a service or a rule.
func contestedNames(all []*routedContainer) map[string]bool {
	claimant := map[string]string{}
	contested := map[string]bool{}
	for _, c := range all {
		var names []string
		if c.usesName() {
			names = append(names, normalizeName(c.entryName), c.defaultService)
		}
		for _, l := range c.labels {
			if l.kind == "services" {
				names = append(names, l.name)
			}
		}

		for _, name := range names {
			claimant[name] = cmp.Or(claimant[name], c.defaultService)
			contested[name] = contested[name] || claimant[name] != c.defaultService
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
	short := normalizeName(c.entryName)
	for i, l := range c.labels {
		if l.kind == "routers" && l.option == "service" && strings.TrimSuffix(l.value, "@consulcatalog") == short &&
			c.labels.usesDefaultService(l.proto) && !defined[object{l.proto, "services", short}] {
			c.labels[i].value = c.defaultService
		}
	}
}

// tagsByEntry returns the container's tags for each catalog entry that carries them. port is that of its instances.
//
// Only Traefik knows its default rule, so a container that uses one gets a second entry under its Docker name. Its
// first entry keeps the labels too, unless that name is contested.
func (c *routedContainer) tagsByEntry(port uint16, contested map[string]bool) map[string][]string {
	short := normalizeName(c.entryName)
	out := map[string][]string{c.entryName: c.withOwnService(short, !contested[short], port).asTags()}
	if !c.labels.usesDefaultRule() || c.dockerName == "" || strings.EqualFold(c.dockerName, short) {
		return out
	}

	if contested[short] {
		clear(out)
	}

	second := c.withOwnService(c.dockerName, true, port)
	ruleless := c.labels.routersWithoutRule()
	for i, l := range second {
		// The rule of such a router differs between the entries, so its name must differ too.
		if slices.Contains(ruleless, l.object) {
			l.name += "-" + c.dockerName
			second[i] = newLabel(l.object, strings.SplitN(l.key, ".", 5)[4], l.value)
		}
	}
	out[strings.ToLower(c.dockerName)] = second.asTags()
	return out
}

// withOwnService returns the labels with the routers pointing at c.service instead of implicit, the service that
// Traefik would create. If keep is set, that one exists too, for configuration that refers to it.
func (c *routedContainer) withOwnService(implicit string, keep bool, port uint16) labels {
	ls := slices.Clone(c.labels)
	for _, proto := range protocols {
		if c.defaultService == implicit || !c.labels.usesDefaultService(proto) {
			continue
		}

		define := func(name string) {
			service := object{proto, "services", name}
			ls = append(ls, newLabel(service, "loadbalancer.server.port", strconv.Itoa(int(port))))
		}
		define(c.defaultService)
		if keep && !strings.EqualFold(implicit, c.defaultService) {
			define(implicit)
		}

		for _, router := range c.labels.objectsOf(proto, "routers") {
			if ls.indexOf(router, "service") < 0 {
				ls = append(ls, newLabel(router, "service", c.defaultService))
			}
		}
	}
	return ls
}
