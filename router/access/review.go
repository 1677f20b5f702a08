package access

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"weft/api/report"
	"weft/dns"
	"weft/dns/directory"
	"weft/internal/advice"
	"weft/router/accessrule"
	"weft/router/attach"
)

// remark describes rules of one container that are valid, but probably do not do what their author has meant.
type remark struct {
	key, text string
	hint      string // CONTAINER stands for the container's name
}

// lazyRemarks holds the result of reviewRules, which is computed when status first needs it.
type lazyRemarks struct {
	local  []attach.Workload
	domain string
	once   sync.Once
	all    []remark
}

// reviewRules returns the remarks about the rules of the running containers. It sorts each name that admits nothing, or
// more than one service, by its probable cause, and makes one remark of each cause.
func (p *plan) reviewRules(local []attach.Workload, domain string) (out []remark) {
	for _, container := range local {
		rules, err := accessrule.Parse(container.Access.Rules, domain)
		if !container.Running || err != nil {
			continue
		}

		var unmatched, elsewhere, literal, ambiguous []string
		// The source "published" is never reported, because a port may be published at any time.
		seen := map[string]bool{accessrule.Published: true}
		for _, r := range rules {
			if r.Name == "" || seen[r.Name] {
				continue
			}
			seen[r.Name] = true

			name := strings.TrimSuffix(r.Name, "."+domain+".")
			anywhere := p.matchFor(container, r.Name)
			switch reachable := anywhere.On(subnetsOf(container)); {
			case len(reachable.Ambiguous()) > 0:
				ambiguous = append(ambiguous, name+" ("+listFirstFew(reachable.Ambiguous())+")")
			case len(reachable.Services) > 0:
			// The name is an old CNAME record, which rules do not follow.
			case anywhere.Unfollowed.Target != "":
				out = append(out, unfollowedRemark(container.Key, name, anywhere.Unfollowed, domain))
			case container.Access.Literal && p.matchesAsQualified(container, r.Name):
				literal = append(literal, name)
			case len(anywhere.Services) > 0:
				elsewhere = append(elsewhere, anywhere.Services[0].String())
			// The name is right, and belongs to a job.
			case p.matched[r.Name].isEndedJob():
			default:
				unmatched = append(unmatched, name)
			}
		}

		add := func(names []string, text, hint string) {
			if len(names) > 0 {
				out = append(out, remark{container.Key, text + ": " + listFirstFew(names), hint})
			}
		}
		add(unmatched, "have names that match nothing on the mesh",
			"start those workloads, or correct the names, which `weft status dns` lists")
		add(elsewhere, "have names that match nothing on its networks, and rules do not connect networks",
			"connect those workloads and CONTAINER to the same network")
		add(literal, "were stored by release 0.3.0, so these names are not read as NAME.NETWORK and match nothing",
			"recreate the container, or replace all of its rules: weft attach --allow RULES CONTAINER"+
				advice.ContainerLoss)
		add(ambiguous, "admit unrelated services that share a name", "write NAME.NETWORK to admit only one")
	}
	return out
}

// matchesAsQualified reports whether a name would match on a container's networks if it were read as NAME.NETWORK.
func (p *plan) matchesAsQualified(container attach.Workload, name string) bool {
	subnets := subnetsOf(container)
	return len(p.matchSource(name, subnets).On(subnets).Services) > 0
}

// unfollowedRemark describes a name that admits no source because of its CNAME record: see directory.Directory.Sources.
func unfollowedRemark(key, name string, alias dns.Record, domain string) remark {
	from, target := strings.TrimSuffix(alias.Name, "."), strings.TrimSuffix(alias.Target, ".")
	inDomain, _ := directory.Qualify(target, domain) // The directory has already done this.
	return remark{
		key: key,
		text: fmt.Sprintf("do not admit %s, because release 0.13.0 or earlier added its CNAME record for %s",
			name, target),
		hint: fmt.Sprintf("to admit %s in every rule that uses this name, run on the host that has the record: "+
			"weft dns-remove --cname %[1]s -h %[2]s && weft dns-add --cname %[3]s -h %[2]s",
			target, from, strings.TrimSuffix(inDomain, ".")),
	}
}

// Remarks returns the notices for the plan's remarks. There are none while the names of other hosts may be
// outdated.
func (g *Guard) Remarks() (out []report.Notice) {
	p := g.plan.Load()
	if p.remarks == nil || p.hasInheritedGrants {
		return nil
	}

	l := p.remarks
	l.once.Do(func() { l.all = p.reviewRules(l.local, l.domain) })
	for _, r := range l.all {
		name := g.opts.Containers.NameOf(r.key)
		out = append(out, report.Notice{
			Code:    report.NoticeAccessNames,
			Message: "the access rules of " + name + " " + r.text,
			Hint:    strings.ReplaceAll(r.hint, "CONTAINER", name),
		})
	}
	slices.SortFunc(out, report.Notice.Compare)
	return out
}
