package doctor

import (
	"strings"
	"testing"

	"weft/api/report"
)

func TestFullConntrackTable(t *testing.T) {
	node := report.Report{Node: &report.Node{}}
	for name, tt := range map[string]struct {
		facts Facts
		check string // of the only finding; empty: none
	}{
		"unknown":             {Facts{}, ""},
		"below the threshold": {Facts{Conntrack: Conntrack{899, 1000}}, ""},
		"Docker host":         {Facts{Conntrack: Conntrack{900, 1000}}, "kernel"},
		"node":                {Facts{Report: node, Conntrack: Conntrack{900, 1000}}, "node"},
	} {
		got := ""
		for _, r := range Examine(tt.facts) {
			if !r.OK && strings.Contains(r.Try, "nf_conntrack_max=") {
				got += r.Check
			}
		}
		if got != tt.check {
			t.Errorf("%s: reported by the checks %q, want %q", name, got, tt.check)
		}
	}
}
