package catalog

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// label is one Traefik label, such as traefik.http.routers.site.tls.options=strict. Traefik ignores the case of
// keys, but not that of the names in values.
type label struct {
	object        // zero for a label such as traefik.enable
	option string // in lower case: "tls.options"
	key    string // as written
	value  string
}

// object is a router, service, middleware or other named part of Traefik's configuration.
type object struct {
	proto, kind string // in lower case: "http" and "routers"
	name        string
}

// labels are those of one container.
type labels []label

var protocols = []string{"http", "tcp", "udp"}

func parseLabels(tags []string) (all labels) {
	for _, tag := range tags {
		var l label
		l.key, l.value, _ = strings.Cut(tag, "=")
		// The key of an object's label is traefik.PROTO.KIND.NAME.OPTION, and the option may contain further dots.
		if parts := strings.SplitN(l.key, ".", 5); len(parts) == 5 {
			l.object = object{strings.ToLower(parts[1]), strings.ToLower(parts[2]), parts[3]}
			l.option = strings.ToLower(parts[4])
		}
		all = append(all, l)
	}
	return all
}

// newLabel returns the label that sets an option of an object.
func newLabel(o object, option, value string) label {
	return label{o, option, strings.Join([]string{"traefik", o.proto, o.kind, o.name, option}, "."), value}
}

func (ls labels) asTags() (tags []string) {
	for _, l := range ls {
		tags = append(tags, l.key+"="+l.value)
	}
	return tags
}

// routersOf returns the routers of one protocol that the labels define, sorted by name.
func (ls labels) routersOf(proto string) []object {
	found := map[object]bool{}
	for _, l := range ls {
		if l.proto == proto && l.kind == "routers" {
			found[l.object] = true
		}
	}
	return slices.SortedFunc(maps.Keys(found), func(a, b object) int { return strings.Compare(a.name, b.name) })
}

func (ls labels) hasKind(proto, kind string) bool {
	return slices.ContainsFunc(ls, func(l label) bool { return l.proto == proto && l.kind == kind })
}

// indexOf returns the position of the label that sets an option of an object, or -1.
func (ls labels) indexOf(o object, option string) int {
	return slices.IndexFunc(ls, func(l label) bool { return l.object == o && l.option == option })
}

// dockerNetwork returns the value of traefik.docker.network.
func (ls labels) dockerNetwork() string {
	for _, l := range ls {
		if strings.EqualFold(l.key, "traefik.docker.network") {
			return l.value
		}
	}
	return ""
}

// routerNames returns the names of all routers.
func (ls labels) routerNames() (names []string) {
	for _, proto := range protocols {
		for _, r := range ls.routersOf(proto) {
			names = append(names, r.name)
		}
	}
	return names
}

// usesDefaultService reports whether routers of a protocol rely on a service that Traefik names after the container.
func (ls labels) usesDefaultService(proto string) bool {
	return ls.hasKind(proto, "routers") && !ls.hasKind(proto, "services")
}

// routersWithoutRule returns the HTTP routers that have no rule.
func (ls labels) routersWithoutRule() []object {
	return slices.DeleteFunc(ls.routersOf("http"), func(r object) bool { return ls.indexOf(r, "rule") >= 0 })
}

// usesDefaultRule reports whether Traefik derives a rule from the container's name. It adds an HTTP router to every
// container that has none, unless all of its labels are for TCP or UDP.
func (ls labels) usesDefaultRule() bool {
	if ls.hasKind("http", "routers") {
		return len(ls.routersWithoutRule()) > 0
	}

	notHTTP := ls.hasKind("tcp", "routers") || ls.hasKind("tcp", "services") || ls.hasKind("udp", "routers") ||
		ls.hasKind("udp", "services")
	return !notHTTP || ls.hasKind("http", "middlewares") || ls.hasKind("http", "services")
}

// referringOptions match the options whose values name other objects, by the kind of those.
var referringOptions = map[string]*regexp.Regexp{
	"middlewares":       regexp.MustCompile(`^(chain\.)?middlewares(\[\d+\])?$`),
	"services":          regexp.MustCompile(`^(\w+\.)?(service|fallback|(services|mirrors)\[\d+\]\.name)$`),
	"serverstransports": regexp.MustCompile(`^loadbalancer\.serverstransport$`),
	"routers":           regexp.MustCompile(`^parentrefs(\[\d+\])?$`),
}

// withoutDockerSuffix returns a copy of the labels in which each reference NAME@docker is replaced by NAME, if the
// catalog defines that object. The suffix names Traefik's Docker provider, in which objects from the catalog do not
// exist. The other references stay, because Traefik may also run that provider, and are returned as unresolved.
func (ls labels) withoutDockerSuffix(defined map[object]bool) (_ labels, unresolved []string) {
	ls = slices.Clone(ls)
	for i, l := range ls {
		if !strings.Contains(l.value, "@docker") {
			continue
		}

		// The label's option determines the kind of object that it refers to, and its value may list several.
		for kind, option := range referringOptions {
			if !option.MatchString(l.option) {
				continue
			}

			names := strings.Split(l.value, ",")
			for j, reference := range names {
				name, hasSuffix := strings.CutSuffix(strings.TrimSpace(reference), "@docker")
				if hasSuffix && defined[object{l.proto, kind, name}] {
					names[j] = name
				} else if hasSuffix {
					unresolved = append(unresolved, name+"@docker")
				}
			}
			ls[i].value = strings.Join(names, ",")
		}
	}
	return ls, unresolved
}

// normalizeName returns a name as Traefik uses it for a service: its letters and digits, with hyphens between the
// words.
func normalizeName(name string) string {
	separates := func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsNumber(r) }
	return strings.Join(strings.FieldsFunc(name, separates), "-")
}
