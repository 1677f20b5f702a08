package doctor

import (
	"strings"
	"testing"

	"weft/api/report"
)

// fail marks the hosts of the given connections as failed.
func fail(f *Facts, connections ...int) {
	for _, i := range connections {
		c := &f.Report.Router.Connections[i]
		c.State, c.Error, f.Report.Router.Peers[i+1].State = "failed", "no answer", "failed"
	}
}

func TestSymptomsAreOmitted(t *testing.T) {
	notice := func(f *Facts, code report.NoticeCode, messages ...string) {
		addNotices(&f.Report.Router, code, "fix "+string(code), messages...)
	}
	block := func(f *Facts, code report.IPAMCode) {
		f.Report.IPAM.SetState(report.IPAMState{Code: code, Message: "blocked"})
	}
	target := func(f *Facts, endpoint, err string) {
		f.Report.Router.Connections = append(f.Report.Router.Connections,
			report.Connection{Endpoint: endpoint, State: "retrying", Error: err})
	}

	for name, tt := range map[string]struct {
		change           func(*Facts)
		check, text, try string
	}{
		"evicted": {func(f *Facts) {
			fail(f, 0, 1)
			f.Report.Router.Peers[2].Error = "UDP does not get through"
			f.Closing = []Result{{Check: "firewall", Text: "may drop UDP"}}
			notice(f, report.NoticeQuorumAtRisk, "no quorum")
			notice(f, report.NoticeRefusedByMember, "host2: this host was evicted", "host3: this host was evicted")
			notice(f, report.NoticeSpaceAtRisk, "no space")
			block(f, report.IPAMOwnersUnreachable)
		}, "mesh", "host2: this host was evicted", "fix refused-by-member"},
		"a dead host": {func(f *Facts) {
			fail(f, 0)
			f.Report.IPAM.Electors, f.Report.IPAM.ReachableElectors = []string{"a1", "b2", "c3"}, 2
			notice(f, report.NoticeQuorumAtRisk, "one more")
			notice(f, report.NoticeSpaceAtRisk, "no space")
			block(f, report.IPAMOwnersUnreachable)
		}, "links", "host2 is not responding", "weft rmpeer host2"},
		"a wrong target": {func(f *Facts) {
			target(f, "192.0.2.2:700", "connection refused")
		}, "links", "192.0.2.2:700: ", "weft forget"},
		"a dead host that leaves no quorum": {func(f *Facts) {
			fail(f, 0)
			f.Report.IPAM.Electors, f.Report.IPAM.ReachableElectors = []string{"a1", "b2"}, 1
		}, "links", "no quorum", "weft rmpeer --force host2"},
		"a stopped voter": {func(f *Facts) {
			notice(f, report.NoticeQuorumAtRisk, "one more")
		}, "mesh", "one more", "fix quorum-at-risk"},
		"stale state": {func(f *Facts) {
			notice(f, report.NoticeStateStale, "may be stale")
			block(f, report.IPAMAwaitingPeer)
		}, "mesh", "may be stale", "fix state-stale"},
		"not joined": {func(f *Facts) {
			f.Report.Router.Waiting = []string{"host8:6783", "host9:6783", "host8 creates the mesh", "if that never happens"}
			target(f, "host8:6783", "no answer")
			target(f, "host9:6783", "connection refused")
			block(f, report.IPAMAwaitingBootstrap)
		}, "mesh", "waiting: host8:6783 (no answer); host9:6783 (connection refused); host8 creates", "weft connect"},
		"a target with another secret": {func(f *Facts) {
			f.Report.Router.Connections = append(f.Report.Router.Connections,
				report.Connection{Endpoint: "host9:6783", State: "failed", Error: "wrong secret"})
			notice(f, "join-failed", "target host9:6783: wrong secret")
		}, "mesh", "wrong secret", "fix join-failed"},
		"a full disk": {func(f *Facts) {
			f.Disk.Error = "no space left on device"
			f.Errors = []Result{{Check: "network", Text: "announce names: no space left on device"}}
			notice(f, report.NoticeNamesStale, "cannot announce")
		}, "disk", "no space left", "df -h"},
	} {
		t.Run(name, func(t *testing.T) {
			f := healthy()
			tt.change(&f)
			oneFinding(t, Examine(f), tt.check, tt.text, tt.try)
		})
	}
}

func TestMissingInterfaceIsTheOnlyFinding(t *testing.T) {
	c := Container{
		Name:        "web",
		NoInterface: true,
		Reattach:    "weft attach ip:10.32.1.1/24 web",
		FQDN:        "web.weft.local.",
		Lookup:      "no answer",
	}
	rs := ExamineContainer(c)
	if Problems(rs) != 1 || !strings.Contains(Render(rs), "try: "+c.Reattach) {
		t.Errorf("want one problem, with the hint to reattach; got\n%s", Render(rs))
	}
}
