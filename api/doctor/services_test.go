package doctor

import (
	"net/netip"
	"strings"
	"testing"

	"weft/api/report"
)

func TestServicesAreReportedWhereTheyRun(t *testing.T) {
	f := Facts{Report: report.Report{DNS: &report.DNS{Entries: []report.DNSEntry{
		{Name: "api", Address: netip.MustParseAddr("10.32.0.1"), Container: "c1", Peer: "1", Unhealthy: true},
	}}}}
	f.Report.Router.Peers = []report.Peer{{ID: "1"}, {ID: "2"}}
	f.Report.Router.ID = "2"
	if got := checkServices(f); len(got) != 1 || !got[0].OK {
		t.Errorf("on another host: %v", got)
	}

	f.Report.Router.ID = "1"
	addNotices(&f.Report.Router, report.NoticeLabelInvalid, "hint", "container web: label")
	got := checkServices(f)
	if len(got) != 2 || Problems(got) != 2 || !strings.HasPrefix(got[1].Text, "api has no healthy replica: c1") {
		t.Errorf("on its host: %v", got)
	}
	if got := checkMesh(f); Problems(got) != 0 {
		t.Errorf("the label is reported twice: %v", got)
	}
}

func TestFailingChecksAreReportedOnce(t *testing.T) {
	up, down := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	f := Facts{Report: report.Report{DNS: &report.DNS{
		Domain: "weft.local.",
		Entries: []report.DNSEntry{
			{Name: "api", Address: up, Peer: "1", Check: "tcp:80"},
			{Name: "api", Address: down, Peer: "1", Check: "tcp:80", CheckError: "refused", Unhealthy: true},
			{Name: "db", Address: down, Peer: "1", Check: "tcp:81", Unhealthy: true},
			{Name: "remote", Address: down, Peer: "2", Unhealthy: true},
		},
	}}}
	f.Report.Router.Peers, f.Report.Router.ID = []report.Peer{{ID: "1"}, {ID: "2"}}, "1"

	got := checkServices(f)
	if Problems(got) != 2 || got[0].Text != "api: 192.0.2.2 fails its health check tcp:80: refused" ||
		got[1].Text != "db: 192.0.2.2 fails its health check tcp:81" {
		t.Errorf("findings = %v, want one failing health check each for api and db", got)
	}
}

// A host or container may be off on purpose, so doctor leads with what is down, but does not fail.
func TestOutagesAreNoProblems(t *testing.T) {
	f := healthy()
	f.Report.Router.Peers[1].State, f.Report.Router.Connections[0].State = report.PeerLeft, report.StateFailed
	f.Report.DNS.Entries = []report.DNSEntry{
		{Name: "db", Address: netip.MustParseAddr("10.32.0.1"), Container: "c1", Peer: "b2", Hidden: true},
	}
	f.Report.Exposed = &report.Exposed{
		Published: []report.Forward{{At: "80"}, {At: "8080", NoBackend: "no container is named web"}},
	}

	rs := Examine(f)
	const lead = "host1\n  --  services   host2 is stopped; db has no replica\n"
	const port = "  --  ports      port 8080 has no backend: no container is named web\n"
	got := Render(rs)
	if n := Problems(rs); n > 0 {
		t.Errorf("%d problems, want none:\n%s", n, got)
	}
	if !strings.HasPrefix(got, lead) {
		t.Errorf("want the output to begin with %q:\n%s", lead, got)
	}
	if !strings.Contains(got, port) {
		t.Errorf("output = %q, want it to contain %q", got, port)
	}
	if n := strings.Count(got, " -- "); n != 2 {
		t.Errorf("%d notes, want 2:\n%s", n, got)
	}
}

func TestPortNotesAreLimited(t *testing.T) {
	f := healthy()
	f.Report.Exposed = new(report.Exposed)
	for range 200 {
		f.Report.Exposed.Published = append(f.Report.Exposed.Published, report.Forward{At: "80", NoBackend: "none"})
	}
	if got := noteDeadPorts(f); len(got) != maxPortNotes+1 || got[maxPortNotes].Text != "more ports have no backend" {
		t.Errorf("want %d ports and a line for the others:\n%s", maxPortNotes, Render(got))
	}
}

func TestCrashLoopIsOnlyANote(t *testing.T) {
	f := healthy()
	f.Networks.Restarting = []string{"shop-db-1", "worker"}
	want := Note("services", "Docker is restarting shop-db-1, worker after an exit, as in a crash loop", "docker logs --tail 50 shop-db-1")
	want.Host = "host1"

	results := Examine(f)
	if results[0] != want {
		t.Errorf("got %+v\nwant %+v", results[0], want)
	}
	if n := Problems(results); n > 0 {
		t.Errorf("got %d problems, want none:\n%s", n, Render(results))
	}
}

func TestPausedAndAbsentContainersAreNotes(t *testing.T) {
	f := healthy()
	f.Networks.Paused, f.Networks.Absent = []string{"db"}, []string{"mail", "wiki"}

	results := Examine(f)
	for i, want := range []string{"has paused db", "another data directory, which lacks mail, wiki"} {
		if !results[i].Note || !strings.Contains(results[i].Text, want) {
			t.Errorf("got %+v, want a note with %q", results[i], want)
		}
	}
}
