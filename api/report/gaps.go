package report

import (
	"strings"

	"weft/internal/abridge"
)

// The reasons of a Gap.
const (
	GapOff       = "off"           // the host has stopped or is unreachable, so it was not asked
	GapOlder     = "older-release" // its release does not know the query
	GapNoAnswer  = "no-answer"     // its answer was late, an error or malformed
	GapTruncated = "truncated"     // it has answered, but had more rows than an answer can hold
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
	for _, reason := range []string{GapOff, GapOlder, GapNoAnswer, GapTruncated} {
		var hosts []string
		for _, gap := range gaps {
			if gap.Reason == reason {
				hosts = append(hosts, gap.Host)
			}
		}
		if hosts != nil {
			groups = append(groups, abridge.List(hosts, maxNamed, " and ")+" ("+strings.ReplaceAll(reason, "-", " ")+")")
		}
	}

	if groups == nil {
		return ""
	}
	return OneLine("incomplete for " + strings.Join(groups, "; "))
}
