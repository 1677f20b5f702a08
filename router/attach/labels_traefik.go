package attach

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"weft/router/payload"
	"weft/router/report"
)

const (
	traefikPrefix       = "traefik."
	labelTraefik        = "traefik.enable"
	labelComposeProject = "com.docker.compose.project"
)

// readTraefik sets the fields that describe the Traefik labels of a container with these aliases.
func (l *labelState) readTraefik(t Spec, aliases []string, domain string) {
	l.Tags, l.TagProblem = traefikTags(t.Labels)
	if len(l.Tags) == 0 {
		l.NoTraefik = true
		for k := range t.Labels {
			l.NoTraefik = l.NoTraefik && !strings.HasPrefix(strings.ToLower(k), traefikPrefix)
		}
		return
	}
	l.Origin = payload.TagOrigin{Name: t.Name}
	service, project := t.Labels[labelComposeService], t.Labels[labelComposeProject]
	if service != "" && project != "" {
		l.Origin = payload.TagOrigin{Name: service + "_" + project, Compose: true}
	}
	// Traefik rejects a router that two services define, so only one name carries the tags. It must be one
	// that all replicas have.
	qualify := func(name string) string { return strings.ToLower(name) + "." + domain + "." }
	l.Service = qualify(t.Labels[labelComposeService])
	if slices.Contains(aliases, l.Service) {
		return
	}
	l.Service = ""
	if i := slices.IndexFunc(aliases, func(alias string) bool {
		return alias != qualify(t.Name) && alias != qualify(t.Hostname)
	}); i >= 0 {
		l.Service = aliases[i]
	}
}

// traefikTags returns all Traefik labels or none, because a subset could expose a route without its
// authentication.
func traefikTags(labels map[string]string) (tags []string, problem string) {
	value, set := labels[labelTraefik]
	enabled, err := strconv.ParseBool(value) // as Traefik does
	if set && err != nil {
		return nil, fmt.Sprintf("label %s has the invalid value %.32q: use true or false", labelTraefik, value)
	}
	if !enabled {
		return nil, ""
	}
	for k, v := range labels {
		if k == labelTraefik {
			v = "true" // Traefik filters tags by their text
		}
		if strings.HasPrefix(k, traefikPrefix) {
			tags = append(tags, k+"="+v)
		}
	}
	if n := (payload.Tags{List: tags}).Size(); n > payload.MaxTagBytes {
		return nil, fmt.Sprintf("its %s* labels are not published, because they have %d bytes: use at most %d, "+
			"and define large middlewares with Traefik's file provider", traefikPrefix, n, payload.MaxTagBytes)
	}
	slices.Sort(tags)
	return tags, ""
}

// maxHostTagBytes limits the tags of all containers of a host, which share its oplog with their names.
const maxHostTagBytes = 512 << 10

// Tags returns the Traefik labels to publish for the running containers and their sidecars, and a notice for each
// container whose labels cannot be published. If the host's limit is reached, older containers take precedence. A
// container without any Traefik label gets an empty list.
func (cs *Containers) Tags() (all []payload.Tags, notices []report.Notice) {
	running := cs.runningWith(func(labelState) bool { return true })
	sidecars, notices := cs.sidecars.besides(running)
	room := maxHostTagBytes
	for _, a := range slices.SortedFunc(slices.Values(append(running, sidecars...)), olderFirst) {
		main, named := a.mainName()
		t := payload.Tags{Container: shortKey(a.Key)}
		if a.Labels.NoTraefik && named {
			all = append(all, t)
		}
		if len(a.Labels.Tags) == 0 && a.Labels.TagProblem == "" {
			continue
		}
		t.Service = strings.TrimSuffix(cmp.Or(a.Labels.Service, main), "."+cs.o.Domain+".")
		t.List = append(a.Labels.Origin.Tags(), a.Labels.Tags...)
		const unpublished = "its Traefik labels are not published, because "
		switch _, tooLong := t.Split(); {
		case a.Labels.TagProblem != "":
			notices = append(notices, a.labelNotice(a.Labels.TagProblem, recreateHint+"docs/catalog.md"))
		case t.Service == "":
			notices = append(notices,
				a.labelNotice(unpublished+"it has no DNS name", "weft dns-add "+a.Name+" -h NAME"))
		case tooLong != nil:
			notices = append(notices, a.labelNotice(unpublished+"they are too large together with its name",
				"recreate it with a shorter name or fewer labels"))
		case t.Size() > room:
			notices = append(notices, a.labelNotice(
				fmt.Sprintf(unpublished+"those on this host exceed %d KiB", maxHostTagBytes>>10),
				"define shared middlewares with Traefik's file provider, or move containers to another host"))
		default:
			all, room = append(all, t), room-t.Size()
		}
	}
	return all, notices
}
