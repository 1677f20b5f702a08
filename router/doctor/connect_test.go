package doctor

import (
	"strings"
	"testing"

	"weft/router/report"
)

// A host that cannot reach its peers may merely lack their addresses.
func TestConnectIsAdvisedBeforeGivingUp(t *testing.T) {
	f := healthy()
	fail(&f, 0, 1)
	f.Report.Router.AddMessages(report.NoticeStateStale, "weft prime --alone", "may be stale")
	f.Report.Router.AddMessages(report.NoticeDeadHosts, "weft rmpeer --dead", "many dead hosts")
	rs := Examine(f)
	if n := Problems(rs); n != 4 {
		t.Errorf("%d problems, want the two notices and the two hosts: %+v", n, rs)
	}
	for _, r := range rs {
		_, command, _ := strings.Cut(r.Try, ": weft ")
		if !r.OK && !strings.HasPrefix(command, "connect ADDRESS") {
			t.Errorf("%s: the hint is %q", r.Text, r.Try)
		}
	}
}
