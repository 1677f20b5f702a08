package doctor

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"weft/api/report"
)

// onNode returns the facts of a healthy host on which every check runs.
func onNode() Facts {
	f := healthy()
	f.Report.Node = &report.Node{}
	return f
}

// treatment returns the check and severity with which doctor shows a notice that has the code, or "omitted".
func treatment(f Facts, code string) string {
	const message = "the notice under test"
	addNotices(&f.Report.Router, report.NoticeCode(code), "fix it", message)
	results := Examine(f)

	i := slices.IndexFunc(results, func(r Result) bool { return r.Text == message })
	switch {
	case i < 0:
		return "omitted"
	case results[i].Note:
		return results[i].Check + " note"
	case results[i].OK:
		return results[i].Check + " warning"
	}
	return results[i].Check + " failure"
}

// Monitors depend on which notices fail doctor. These are all the codes of release 0.17.0, as it treats them.
func TestTreatmentOfReleasedNotices(t *testing.T) {
	codesByTreatment := map[string]string{
		"mesh failure": `access-closed access-uncopied address-conflict address-lost bootstrap-failed bootstrap-refused
			bridge-defaults client-suspended container-down dead-hosts departed dns-server-cut-off duplicate-identity
			eviction-disputed exit-bypassed expose-failed foreign-source host-refused hostname-collision ipam-blocked
			ipam-init-ignored ipv6-clients-hidden join-failed key-conflict limit-reached mesh-full multicast-failed
			names-stale network-conflict network-join-failed no-virtual-ip old-release oplog-forked oplog-full
			option-ignored orphaned-range other overloaded podman-dns port-ambiguous quorum-at-risk refused-by-member
			removal-paused route-down router-down runtime-call-failed setting-unavailable space-at-risk state-corrupt
			state-lost state-rolled-back subnet-overlap takeover-pending`,
		// A host that allocates addresses although its state may be stale needs no action.
		"mesh warning":     "default-subnet-differs dns-rewrite-unused limit-near ring-nearly-full state-stale",
		"mesh note":        "client-endpoint-lost exit-without-dns",
		"node failure":     "node-address node-exposed",
		"services failure": "label-invalid",
		"omitted": `access-names bridge-option-ignored docker-unreachable evicted-host-refused reconcile-failed
			route-overlap udp-blocked`,
	}

	for _, tt := range []struct {
		situation string
		change    func(*Facts)
		symptoms  string // the codes that are treated differently
		become    string
	}{
		{situation: "healthy", change: func(*Facts) {}},
		{"refused", func(f *Facts) { addNotices(&f.Report.Router, report.NoticeDeparted, "", "it was reset") },
			`dead-hosts orphaned-range quorum-at-risk removal-paused ring-nearly-full router-down space-at-risk
			state-stale takeover-pending`, "omitted"},
		{"a dead host", func(f *Facts) { fail(f, 0) }, "quorum-at-risk space-at-risk", "omitted"},
		{"a failing disk", func(f *Facts) { f.Disk.Error = "read-only file system" }, "names-stale", "omitted"},
		{"stopped peers", func(f *Facts) {
			f.Report.Router.Peers[1].State, f.Report.Router.Peers[2].State = report.PeerLeft, report.PeerLeft
		}, "quorum-at-risk", "mesh warning"},
		{"waiting for a peer", func(f *Facts) { f.Report.IPAM.StatusDetail.Code = report.IPAMAwaitingPeer },
			"state-stale", "mesh failure"},
	} {
		for usual, codes := range codesByTreatment {
			for code := range strings.FieldsSeq(codes) {
				want := usual
				if slices.Contains(strings.Fields(tt.symptoms), code) {
					want = tt.become
				}

				f := onNode()
				tt.change(&f)
				if got := treatment(f, code); got != want {
					t.Errorf("%s, %s: %s, want %s", tt.situation, code, got, want)
				}
			}
		}
	}
}

// A notice would vanish if the table of problems gave it to a check that does not ask for its notices.
func TestEachNoticeReachesItsCheck(t *testing.T) {
	page, err := os.ReadFile("../../docs/notices.md")
	if err != nil {
		t.Fatal(err)
	}
	rows := regexp.MustCompile("(?m)^\\| `([^`]+)`").FindAllStringSubmatch(string(page), -1)
	if len(rows) == 0 {
		t.Fatal("the page lists no codes")
	}

	for _, row := range rows {
		problem := report.ProblemOf(report.Notice{Code: report.NoticeCode(row[1])})
		if problem.Severity != report.Omitted && treatment(onNode(), row[1]) == "omitted" {
			t.Errorf("%s is missing: the check %q must call noticeResults", row[1], problem.Check)
		}
	}
}
