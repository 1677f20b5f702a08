package main

import (
	"testing"

	"weft/api/report"
	"weft/router"
)

func TestFurtherPeersFailOnlyBeforeJoining(t *testing.T) {
	o := router.Options{Targets: []string{"host3"}, Named: []string{"host3"}}
	for _, joined := range []bool{false, true} {
		var failed, warned bool
		compareMembership(o, report.Router{}, joined, func(_, _ string) { failed = true }, func(_, _ string) { warned = true })
		if failed == joined || warned != joined {
			t.Errorf("joined: %v; failed: %v, warned: %v", joined, failed, warned)
		}
	}
}
