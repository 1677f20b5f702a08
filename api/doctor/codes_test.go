package doctor

import (
	"strings"
	"testing"

	"weft/api/report"
)

// Findings follow from codes, whatever the wording.
func TestFindingsDependOnCodes(t *testing.T) {
	f := healthy()
	addNotices(&f.Report.Router, report.NoticeEvictedHostRefused, "", "reworded")
	addNotices(&f.Report.Router, report.NoticeReconcileFailed, "", "reworded too")
	f.Report.IPAM.SetState(report.IPAMState{Code: report.IPAMIdle, Message: "waiting for the first container"})
	f.Report.Router.Peers[1].State = "left"
	f.Report.Router.Connections[0].State, f.Report.Router.Connections[0].Error = "failed", "shut down"
	oneFinding(t, Examine(f), "", "1 stopped", "")

	f.Report.IPAM.SetState(report.IPAMState{Code: report.IPAMExhausted, Message: "no space", Hint: "free some"})
	oneFinding(t, Examine(f), "addresses", "no space", "free some")

	f = healthy()
	addNotices(&f.Report.Router, report.NoticeOldRelease, "upgrade", "a host at the edge was evicted once")
	oneFinding(t, Examine(f), "mesh", "a host at the edge", "upgrade")
}

// The target of a rewrite may be on a host that is often off.
func TestUnusedRewriteIsNoProblem(t *testing.T) {
	f := healthy()
	addNotices(&f.Report.Router, report.NoticeRewriteUnused, "start it", "no client can resolve proxy")
	results := Examine(f)
	if text := Render(results); Problems(results) != 0 || !strings.Contains(text, "no client can resolve proxy") {
		t.Errorf("want the notice, and no problem, in:\n%s", text)
	}
}

func TestOwnDefaultSubnetIsNoProblem(t *testing.T) {
	f := healthy()
	addNotices(&f.Report.Router, report.NoticeDefaultSubnet, "reset it", "the subnet differs")
	results := Examine(f)
	if text := Render(results); Problems(results) != 0 || !strings.Contains(text, "the subnet differs") {
		t.Errorf("want the notice, and no problem, in:\n%s", text)
	}
}

// A limit fails doctor only once it has stopped something.
func TestLimitsAreMentionedUntilReached(t *testing.T) {
	for code, problems := range map[report.NoticeCode]int{
		report.NoticeLimitNear:      0,
		report.NoticeRingNearlyFull: 0,
		report.NoticeLimitReached:   1,
		report.NoticeRemovalPaused:  1,
	} {
		f := healthy()
		addNotices(&f.Report.Router, code, "the way out", "the limit")
		results := Examine(f)
		text := Render(results)
		if Problems(results) != problems || !strings.Contains(text, "the limit") || !strings.Contains(text, "the way out") {
			t.Errorf("%s: want %d problems, the limit and the way out in:\n%s", code, problems, text)
		}
	}
}

// addNotices adds a notice with the same code and hint for each message.
func addNotices(r *report.Router, code report.NoticeCode, hint string, messages ...string) {
	r.AddNotices(report.NewNotices(code, hint, messages...)...)
}
