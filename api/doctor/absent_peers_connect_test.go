package doctor

import (
	"strings"
	"testing"

	"weft/api/report"
)

// A host that cannot reach its peers may merely lack their addresses.
func TestConnectIsAdvisedBeforeGivingUp(t *testing.T) {
	t.Run("running", func(t *testing.T) { advisesConnect(t, false, 4) })
	t.Run("rebooted", func(t *testing.T) { advisesConnect(t, true, 2) })
}

func advisesConnect(t *testing.T, rebooted bool, problems int) {
	f := healthy()
	fail(&f, 0, 1)
	// A rebooted host has no tunnel before its first join.
	if rebooted {
		f.Report.Router.Connections = nil
	}
	f.Report.IPAM.SetState(report.IPAMState{Code: report.IPAMAwaitingPeer})
	addNotices(&f.Report.Router, report.NoticeStateStale, "weft prime --alone", "may be stale")
	addNotices(&f.Report.Router, report.NoticeDeadHosts, "weft rmpeer --dead", "many dead hosts")

	rs := Examine(f)
	if n := Problems(rs); n != problems {
		t.Errorf("%d problems, want %d: %+v", n, problems, rs)
	}
	for _, r := range rs {
		_, command, _ := strings.Cut(r.Try, ": weft ")
		if !r.OK && !strings.HasPrefix(command, "connect ADDRESS") {
			t.Errorf("%s: the hint is %q", r.Text, r.Try)
		}
	}
}
