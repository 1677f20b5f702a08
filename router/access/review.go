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

// reviewRules warns of access rules that probably do not do what the user meant. A rule such as "api:5432" admits
// clients by name, and that name should match exactly one service on the container's own networks.
//
// For each running container, the other names are grouped by their probable cause, and each cause becomes a remark.
// Guard.Remarks adds the subject, as in "the access rules of db have names that match nothing on the mesh: api".
func (p *plan) reviewRules(local []attach.Workload, domain string) (out []remark) {
	for _, container := range local {
		rules, err := accessrule.Parse(container.Access.Rules, domain)
		if !container.Running || err != nil {
			continue
		}

		var unmatched, onOtherNetworks, readLiterally, ambiguous []string
		// The source "published" is never reported, because a port may be published at any time.
		seen := map[string]bool{accessrule.Published: true}
		for _, rule := range rules {
			if rule.Name == "" || seen[rule.Name] {
				continue
			}
			seen[rule.Name] = true

			name := strings.TrimSuffix(rule.Name, "."+domain+".")
			// anywhere is what the name matches in the whole mesh, and reachable the part on the container's networks.
			// The first case that fits names the cause.
			anywhere := p.matchFor(container, rule.Name)
			switch reachable := anywhere.On(subnetsOf(container)); {
			// The name matches several unrelated services.
			case len(reachable.Ambiguous()) > 0:
				ambiguous = append(ambiguous, name+" ("+listFirstFew(reachable.Ambiguous())+")")
			case len(reachable.Services) > 0: // the rule works

			// From here on, the name admits nothing. It may be an old CNAME record, which rules do not follow.
			case anywhere.Unfollowed.Target != "":
				out = append(out, unfollowedRemark(container.Key, name, anywhere.Unfollowed, domain))
			// It would match as NAME.NETWORK, but Literal rules were stored before that form existed.
			case container.Access.Literal && p.matchesAsQualified(container, rule.Name):
				readLiterally = append(readLiterally, name)
			// It matches only on networks that the container is not on.
			case len(anywhere.Services) > 0:
				onOtherNetworks = append(onOtherNetworks, anywhere.Services[0].String())
			// p.matched remembers earlier matches. A short-lived container that has exited, such as a cron job, needs
			// no remark.
			case p.matched[rule.Name].isEndedJob():
			default:
				unmatched = append(unmatched, name)
			}
		}

		addRemark := func(names []string, text, hint string) {
			if len(names) > 0 {
				out = append(out, remark{container.Key, text + ": " + listFirstFew(names), hint})
			}
		}
		addRemark(unmatched, "have names that match nothing on the mesh",
			"start those workloads, or correct the names, which `weft status dns` lists")
		addRemark(onOtherNetworks, "have names that match nothing on its networks, and rules do not connect networks",
			"connect those workloads and CONTAINER to the same network")
		addRemark(readLiterally,
			"were stored by release 0.3.0, so these names are not read as NAME.NETWORK and match nothing",
			"recreate the container, or replace all of its rules: weft attach --allow RULES CONTAINER"+
				advice.ContainerLoss)
		addRemark(ambiguous, "admit unrelated services that share a name", "write NAME.NETWORK to admit only one")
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
	if p.remarks == nil || p.hasInheritedPermits {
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
