package attach

import (
	"cmp"
	"net/netip"
	"slices"

	"weft/internal/workload"
	"weft/router/payload"
	"weft/router/report"
)

// LabelWithoutDNS, with the value "true", keeps a container on a weft network from registering and
// resolving mesh names. The API proxy sets it for `weft launch --without-dns`.
const LabelWithoutDNS = workload.LabelWithoutDNS

// labelState is what a container's labels mean beyond its DNS records. It is stored, so that it survives a
// restart of the router while Docker is not responding.
type labelState struct {
	Warnings []string `json:",omitempty"` // about labels that have no effect
	// Tags are its Traefik labels as sorted KEY=VALUE, if it enables Traefik. They may hold password hashes.
	Tags []string `json:",omitempty"`
	// TagProblem explains why Tags is empty although the container has Traefik labels. It quotes no secret.
	TagProblem string            `json:",omitempty"`
	Service    string            `json:",omitempty"` // the FQDN that carries Tags; empty: the main name
	Origin     payload.TagOrigin `json:",omitzero"`  // set with Tags
	// NoTraefik is set once its labels are known, if none of them is for Traefik.
	NoTraefik bool `json:",omitempty"`
}

func (l labelState) equal(o labelState) bool {
	return slices.Equal(l.Warnings, o.Warnings) && slices.Equal(l.Tags, o.Tags) &&
		l.TagProblem == o.TagProblem && l.Service == o.Service && l.Origin == o.Origin && l.NoTraefik == o.NoTraefik
}

// readLabels returns the labelState of a container with these aliases.
func readLabels(t Spec, aliases []string, domain string) (l labelState) {
	_, l.Warnings = offers(t, domain)
	if value, set := t.Labels[LabelWithoutDNS]; set && value != "true" && value != "false" {
		l.Warnings = append(l.Warnings,
			"label "+LabelWithoutDNS+" is ignored, because its value is neither true nor false")
	}
	l.readTraefik(t, aliases, domain)
	return l
}

// runningWith returns the running containers whose labels satisfy which, the oldest first.
func (cs *Containers) runningWith(which func(labelState) bool) (out []*attachment) {
	cs.store.read(func(tx *storeTx) {
		for _, a := range tx.attached {
			if a.running && which(a.Labels) {
				out = append(out, a)
			}
		}
		slices.SortFunc(out, olderFirst)
	})
	return out
}

func olderFirst(a, b *attachment) int {
	return cmp.Or(a.Readiness.StartedAt.Compare(b.Readiness.StartedAt), cmp.Compare(a.Key, b.Key))
}

const recreateHint = "correct the label and recreate the container: see "

// LabelNotices describes the labels of running containers that have no effect.
func (cs *Containers) LabelNotices() (notices []report.Notice) {
	for _, a := range cs.runningWith(func(l labelState) bool { return len(l.Warnings) > 0 }) {
		for _, w := range a.Labels.Warnings {
			notices = append(notices, a.labelNotice(w, recreateHint+"docs/names.md"))
		}
	}
	return append(notices, cs.sidecars.labelNotices(cs.store)...)
}

func (a *attachment) labelNotice(problem, hint string) report.Notice {
	return report.Notice{
		Code:    report.NoticeLabelInvalid,
		Message: "container " + cmp.Or(a.Name, shortKey(a.Key)) + ": " + problem,
		Hint:    hint,
	}
}

// SubnetsOf returns the subnets of the local container that has an address. It returns none for the host's own
// addresses, which every local user can send from.
func (cs *Containers) SubnetsOf(addr netip.Addr) (subnets []netip.Prefix) {
	a := cs.store.owner(addr)
	if a == nil || a.isOwn() || a.isReservation() {
		return nil
	}
	for _, p := range a.Addrs {
		subnets = append(subnets, p.Masked())
	}
	slices.SortFunc(subnets, netip.Prefix.Compare)
	return slices.Compact(subnets)
}
