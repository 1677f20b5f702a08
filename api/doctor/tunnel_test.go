package doctor

import (
	"slices"
	"strings"
	"testing"

	"weft/api/report"
)

// An old tunnel process is named with its hint, and fails no monitor, not even with --strict.
func TestOldTunnelProcess(t *testing.T) {
	f := healthy()
	if text := Render(Examine(f)); strings.Contains(text, "tunnel") {
		t.Errorf("a host without a tunnel process has a line about it:\n%s", text)
	}

	f.Report.Router.TunnelProcess = report.TunnelProcess{Message: "process 7 still runs weft 0.1.0", Hint: "replace it"}
	results := Examine(f)
	text := Render(results)
	if Problems(results) > 0 || slices.ContainsFunc(results, func(r Result) bool { return r.Note }) {
		t.Errorf("want neither a problem nor a note:\n%s", text)
	}
	if !strings.Contains(strings.Join(strings.Fields(text), " "), "?? tunnel process 7 still runs weft 0.1.0 try: replace it") {
		t.Errorf("the process is not named:\n%s", text)
	}
}

// Rules that select packets by user can block the UDP of a confined tunnel process, and of no other.
func TestBlockedUDPNamesTheTunnelsUser(t *testing.T) {
	for user, want := range map[uint32]bool{0: false, 65529: true} {
		f := healthy()
		f.Report.Router.Connections[0].Path = "tcp"
		f.Report.Router.TunnelProcess.User = user
		text := Render(Examine(f))
		if strings.Contains(text, "select packets by user") != want || strings.Contains(text, "user 65529") != want {
			t.Errorf("user %d: want the user in the hint: %t\n%s", user, want, text)
		}
	}
}
