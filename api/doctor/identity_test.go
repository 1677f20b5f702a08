package doctor

import (
	"slices"
	"strings"
	"testing"

	"weft/api/report"
)

func TestOldIdentity(t *testing.T) {
	for name, tt := range map[string]struct {
		namesake  report.Peer
		reachable int // of three voters
		want      string
	}{
		"it has failed":    {report.Peer{Nickname: "host2", State: report.PeerFailed}, 2, "weft rmpeer d4"},
		"it has stopped":   {report.Peer{Nickname: "host2", State: report.PeerLeft}, 2, "weft rmpeer d4"},
		"it was this host": {report.Peer{Nickname: "host1", State: report.PeerUnseen}, 1, "weft rmpeer --force d4"},
		"both are up":      {report.Peer{Nickname: "host2", State: report.PeerAlive}, 3, ""},
		"it was removed":   {report.Peer{Nickname: "host2", State: report.PeerFailed, TakenBy: "a1(host1)"}, 2, ""},
		"it was evicted":   {report.Peer{Nickname: "host2", State: report.PeerEvicted}, 2, ""},
		"another name":     {report.Peer{Nickname: "host4", State: report.PeerFailed}, 2, ""},
	} {
		t.Run(name, func(t *testing.T) {
			f := healthy()
			tt.namesake.ID = "d4"
			f.Report.Router.Peers = append(f.Report.Router.Peers, tt.namesake)
			f.Report.IPAM.Electors, f.Report.IPAM.ReachableElectors = []string{"a1", "b2", "d4"}, tt.reachable

			found := slices.DeleteFunc(Examine(f), func(r Result) bool { return r.Check != "identity" })
			text := Render(found)
			if tt.want == "" && text != "" {
				t.Errorf("want no line, got:\n%s", text)
			}
			namesIt := strings.Contains(text, "  ??  identity   d4(") && strings.HasSuffix(text, tt.want+"\n")
			if tt.want != "" && !namesIt {
				t.Errorf("want a line for information with %q, got:\n%s", tt.want, text)
			}
		})
	}
}

func TestStateInRAM(t *testing.T) {
	for _, inRAM := range []bool{false, true} {
		r := Disk{Dir: "/var/lib/weft", Free: 2 << 30, InRAM: inRAM}.check()
		if !r.OK || r.Note || strings.Contains(r.Text, "each boot would join as a new member") != inRAM {
			t.Errorf("in RAM: %v; got %+v", inRAM, r)
		}
	}
}
