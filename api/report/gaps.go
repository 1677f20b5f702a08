package report

import (
	"slices"
	"strings"

	"weft/internal/abridge"
)

// The reasons of a Gap.
const (
	GapOff       = "off"           // the host or its router is down or unreachable, so it was not asked
	GapOlder     = "older-release" // its release does not know the query
	GapNoAnswer  = "no-answer"     // its answer was late, an error or malformed
	GapTruncated = "truncated"     // it has answered, but had more rows than an answer can hold
	GapNeedsRoot = "needs-root"    // the caller is neither root nor a user of Docker, so the host was not asked
)

// Gap is a host whose answer to a mesh-wide query is missing or incomplete.
type Gap struct {
	HostID string `json:"host_id"`
	Host   string `json:"host"`
	Reason string `json:"reason"`
}

// Gaps lists the hosts whose answers are missing or incomplete.
type Gaps []Gap

// Line names the hosts in one line, or returns "" if there are none.
func (gaps Gaps) Line() string {
	const maxNamed = 8
	var groups []string
	for _, reason := range []string{GapOff, GapOlder, GapNoAnswer, GapTruncated, GapNeedsRoot} {
		var hosts []string
		for _, gap := range gaps {
			if gap.Reason == reason {
				hosts = append(hosts, gap.Host)
			}
		}
		if hosts != nil {
			names := abridge.List(hosts, maxNamed, " and ")
			groups = append(groups, names+" ("+strings.ReplaceAll(reason, "-", " ")+")")
		}
	}

	if groups == nil {
		return ""
	}
	return OneLine("incomplete for " + strings.Join(groups, "; "))
}

// Footer returns Line as a sentence below a table, or "".
func (gaps Gaps) Footer() string {
	if len(gaps) == 0 {
		return ""
	}
	return "The list is " + gaps.Line() + ".\n"
}

// Union returns the gaps of two queries. A host that is in both keeps its first reason.
func (gaps Gaps) Union(others Gaps) Gaps {
	isKnown := func(gap Gap) bool { return gaps.has(gap.HostID) }
	return slices.Concat(gaps, slices.DeleteFunc(slices.Clone(others), isKnown))
}

func (gaps Gaps) has(hostID string) bool {
	return slices.ContainsFunc(gaps, func(gap Gap) bool { return gap.HostID == hostID })
}
