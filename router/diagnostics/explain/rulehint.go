package explain

import (
	"fmt"

	"weft/api/doctor"
	"weft/api/workload"
	"weft/router/attach"
)

// This file explains a connection that no access rule allows, and how to add one.

// noRuleMatches is the outcome for the source with index i, if the target's rules deny it.
func (ex explanation) noRuleMatches(i int) doctor.Result {
	target := ex.targetAssessment
	text := fmt.Sprintf("is denied: no rule matches in %q", shorten(target.Rules))
	if rule := target.sourceAt(i).ProjectRule; rule != "" {
		text += "; the rule " + shorten(rule) + " means only the containers of the target's own Compose project, " +
			"whereas NAME.NETWORK means those of every project"
	}
	return fails(text, addRuleHint(ex.ruleFor(ex.sources[i]), "its", target.From))
}

// ruleFor returns a rule that would let a source pass the target's access rules.
func (ex explanation) ruleFor(s end) string {
	// The rule names the source as it was typed, unless rules cannot use that name, it would admit unrelated services
	// too, or it may mean a namesake in the target's project.
	targetProject := ex.targetAssessment.Project
	inOtherProject := s.project != "" && targetProject != "" && s.project != targetProject
	rule := ex.sourceArg
	switch {
	case s.service.Name == "":
		rule = s.addr.String()
	case s.service.Network != "" && (inOtherProject || len(unrelatedServices(ex.sources)) > 0):
		rule = s.service.String()
	}

	// Only a rule without a port allows SCTP.
	if ex.Proto != sctp {
		rule += ":" + ex.portText()
	}
	return rule
}

// addRuleHint says how to add a rule to those of one or several workloads. whose is "its" or "their". from is where
// their rules come from, or empty if that is unknown.
func addRuleHint(rule, whose string, from attach.AccessOrigin) string {
	const byFlag = " and all present rules to `weft attach --allow`, which replaces them"
	label := whose + " label " + workload.LabelAllow
	switch from {
	case attach.AccessFlag:
		return "pass " + rule + byFlag + "; --allow overrides " + label +
			" until `weft attach --remove-allow`, which opens a container that has no such label"
	case attach.AccessLabel:
		return "add " + rule + " to " + label + ", or pass it" + byFlag
	}
	return "add " + rule + " to " + label + " unless --allow overrides that, or pass it" + byFlag
}
